"""The built-in data sets: one module for each data set or file layout."""
