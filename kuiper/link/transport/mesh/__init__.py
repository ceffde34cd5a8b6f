"""Rows between processes over TLS sockets."""
