"""The engines, which compute gradients or train for a block of nodes."""
