"""Independent NumPy references, written from the definitions, and the tests that compare kuiper with them."""
