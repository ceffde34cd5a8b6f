"""Small private helpers that every package may import."""
