"""The roles of a module's tensors, and its behaviour in a trial step."""
