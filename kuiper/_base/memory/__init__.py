"""Large tensors: processing them in pieces, and reusing their memory."""
