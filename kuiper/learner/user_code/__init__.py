"""The user's `train_step` and `local_update`, and what nodes keep and receive for them."""
