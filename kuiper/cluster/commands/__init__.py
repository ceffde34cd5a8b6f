"""The commands that act on hosts or on earlier runs. `submit` is beside this package."""
