"""The edges of a graph, from a table or from an array of numbers."""

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from kuiper.files import numerals
from kuiper.files.cells import Table, has_padded_twins, label, warn_of_similar
from kuiper.files.columns import Columns
from kuiper.files.messages import FileError, warn

FORMATS = "write a line `sender receiver` or `sender receiver weight` per edge; docs/files.md lists other formats"
COLUMNS = Columns(
    required=("source", "target"),
    optional=("weight",),
    aliases={
        "source": ("sender", "from", "src", "node1", "from_node_id", "u"),
        "target": ("receiver", "to", "dst", "destination", "node2", "to_node_id", "v"),
        "weight": ("weights", "w"),
    },
)


class EdgeList(NamedTuple):
    """A graph as a file lists it.

    Attributes:
        edges: the source, target and weight of each edge.
        nodes: nodes that exist even if they have no edge.
        asymmetric: the edges are those of a matrix that is neither symmetric nor triangular.
    """

    edges: list[tuple[str, str, float]]
    nodes: Sequence[str] = ()
    asymmetric: bool = False


def node_name(text: str) -> str:
    """Return a node's name with a whole number in digits: `numpy.savetxt` writes 10 as 1.000000000000000000e+01."""
    value = numerals.parse(text, ".")
    return str(int(value)) if value is not None and value.is_integer() and abs(value) < 2**53 else label(text)


def from_tables(batches: Iterable[Table]) -> EdgeList:
    """Return the edges in the batches of a table with `COLUMNS`. An edge without a weight has weight 1."""
    edges: list[tuple[str, str, float]] = []
    for batch in batches:
        weights = batch.numbers("weight", missing=1.0) if "weight" in batch else [1.0] * len(batch)
        cells = batch.columns.get("weight", ())
        if gaps := [row for row, cell in enumerate(cells) if cell is None or not str(cell).strip()]:
            warn(batch.location(gaps[0]), f"weight is empty in {len(gaps)} rows, whose edges get weight 1")
        if min(weights, default=0) < 0:
            raise batch.error(weights.index(min(weights)), "weight", "but must be at least 0")
        edges += zip(batch.labels("source"), batch.labels("target"), weights, strict=True)
    names = {node: node_name(node) for node in dict.fromkeys(one for edge in edges for one in edge[:2])}
    if not all(map(str.isdecimal, names.values())):
        warn_of_similar(names, batch.origin.path, "the graph")
    elif not all(map(str.isdecimal, names)):
        names |= {node: node for node in names if node.isdecimal()} if has_padded_twins(names) else {}
        edges = [(names[source], names[target], weight) for source, target, weight in edges]
    return EdgeList(edges)


def from_array(values: Any, path: object) -> EdgeList:
    """Return the edges of an adjacency matrix (n, n), or of an edge array (E, 2), (E, 3) or (2, E)."""
    import numpy as np

    array = np.asarray(values, float)
    if array.ndim == 2 and len(array) == array.shape[1] and _is_matrix(array):
        if len(array) == 3 and not (array == array.T).all():
            warn(path, "was read as a 3 x 3 matrix; if it lists three edges, add the header `source target weight`")
        return from_matrix(array, path)
    if array.ndim == 2 and len(array) == 2 and array.shape[1] > 2:
        if array.shape[1] == 3:
            cause = "has shape (2, 3), which can be two weighted edges, or senders above receivers"
            raise FileError(path, cause, "save the adjacency matrix instead")
        array = array.T
    if array.ndim != 2 or array.shape[1] not in (2, 3) or not all(end.is_integer() for end in array[:, :2].flat):
        raise FileError(path, f"has shape {array.shape}, and is neither a square matrix nor pairs of nodes", FORMATS)
    return EdgeList([(str(int(row[0])), str(int(row[1])), [*row, 1.0][2]) for row in array.tolist()])


def from_matrix(matrix: Any, path: object, names: Sequence[str] = ()) -> EdgeList:
    """Return the edges of a dense or sparse matrix, whose entry (i, j) is the weight of the edge from i to j."""
    from scipy import sparse

    entries = sparse.coo_array(matrix, dtype=float)
    if len(entries.shape) != 2 or entries.shape[0] != entries.shape[1]:
        raise FileError(path, f"has shape {entries.shape}, but an adjacency matrix is square", FORMATS)
    entries.sum_duplicates()
    entries.eliminate_zeros()
    if entries.shape[0] > 2 * entries.nnz:
        raise FileError(path, f"has {entries.shape[0]} nodes and only {entries.nnz} edges", "connect every node")
    names = names or [str(node) for node in range(entries.shape[0])]
    triangular = (entries.row <= entries.col).all() or (entries.row >= entries.col).all()
    asymmetric = not triangular and abs(entries - entries.T).max() > 1e-9 * abs(entries).max()
    edges = zip(entries.row.tolist(), entries.col.tolist(), entries.data.tolist(), strict=True)
    return EdgeList([(names[source], names[target], weight) for source, target, weight in edges], names, asymmetric)


def _is_matrix(array: Any) -> bool:
    """Tell a square matrix from two or three edges, which have the same shape."""
    ends = array[:, :2]
    if len(array) > 3 or not all(end.is_integer() for end in ends.flat):
        return True
    symmetric = (array == array.T).all() and not array.diagonal().any()
    return len(array) == 3 and bool(symmetric or set(array.flat) <= {0, 1})
