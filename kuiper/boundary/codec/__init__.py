"""Stores an owner's changes to the user's objects, for checkpoints, the disk and the pool. Messages never use it.

The stored form is a tree for `kuiper.boundary.state`: a JSON outline and flat tensors. The outline has one row for
each object, so aliases and cycles survive. In a row, None, numbers and strings stand for themselves, and `[n]` for
the object of row n. An object that the constructor has made is stored as its path in the snapshot, and a new one as its
class and attributes. Loading imports nothing, and calls no constructor or function that the outline names.
"""
