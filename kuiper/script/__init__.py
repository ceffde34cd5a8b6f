"""The process that runs a user's command and reads its scores. It needs only the standard library."""
