"""The one way into the user's code: calls, seeding, state, the sandbox of trials, their facts, and later checks."""
