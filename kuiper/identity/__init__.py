"""The identity of a run: the digest of its code, its environment, and the certificates of its processes."""
