"""File readers that several data sets share: images, labels, arrays, listings and token files."""
