"""The reader for graph files, in the formats that NetworkX, NumPy, SciPy, pandas and decentralizepy write."""

import io
import math
from pathlib import Path
from typing import TYPE_CHECKING, Any
from zipfile import BadZipFile

from kuiper.files import graph_text
from kuiper.files.cells import label
from kuiper.files.edges import COLUMNS, FORMATS, EdgeList, from_array, from_matrix, from_tables
from kuiper.files.messages import FileError, quote, warn
from kuiper.files.records import read_json
from kuiper.files.table import read_batches
from kuiper.files.text import open_bytes, read_text, suffix

if TYPE_CHECKING:
    from networkx import Graph

_NETWORKX = {".graphml": "read_graphml", ".gexf": "read_gexf", ".g6": "read_graph6", ".s6": "read_sparse6"}
_MALFORMED = (ValueError, TypeError, LookupError, AttributeError, SyntaxError, OverflowError, StopIteration, BadZipFile)


def read_graph(path: Path, directed: bool | None = None) -> Graph:
    """Return the graph in a file. Every edge has a finite `weight` of at least 0.

    Args:
        directed: None to follow the file. Edge lists and adjacency lists are then undirected.

    Raises:
        FileError: the file is missing or malformed.
    """
    import networkx

    try:
        graph = _read(path)
        if isinstance(graph, EdgeList):
            graph = _from_edges(graph, directed, path)
        elif directed is not None:
            graph = networkx.DiGraph(graph) if directed else networkx.Graph(graph)
        for source, target, data in graph.edges(data=True):
            weight = data["weight"] = float(data.get("weight", 1))
            if not 0 <= weight < math.inf:
                cause = f"the edge {source} - {target} has weight {weight:g}, which must be a number of at least 0"
                raise FileError(path, cause, "correct the weight")
    except (*_MALFORMED, networkx.NetworkXException) as error:
        cause = f"it has no {error}" if isinstance(error, KeyError) else str(error)
        raise FileError(path, f"cannot be read as a graph: {cause}", FORMATS) from error
    return graph


def _read(path: Path) -> Graph | EdgeList:
    import networkx

    kind = suffix(path)
    if kind in _NETWORKX:
        with open_bytes(path) as stream:
            return getattr(networkx, _NETWORKX[kind])(io.BytesIO(stream.read().lstrip()))
    if kind in (".npy", ".npz"):
        return _from_numpy(path)
    if kind == ".json":
        return _from_json(path)
    if kind in (".parquet", ".pq", ".jsonl", ".ndjson"):
        return from_tables(read_batches(path, COLUMNS))
    text = read_text(path)
    start = text.lstrip()[:20].lower()
    if kind == ".gml":
        return networkx.parse_gml(text, label="label" if "label" in text else "id")
    if start.startswith(("*vertices", "*network")):
        graph = networkx.parse_pajek(text.strip())
        return networkx.DiGraph(graph) if graph.is_directed() else networkx.Graph(graph)
    if start.startswith("%%matrixmarket"):
        from scipy.io import mmread

        return from_matrix(mmread(io.BytesIO(f"{text.strip()}\n".encode()), spmatrix=False), path)
    return graph_text.parse(text, path)


def _from_numpy(path: Path) -> EdgeList:
    import numpy as np
    from scipy import sparse

    with open_bytes(path) as stream:
        content = np.load(stream, allow_pickle=False)
        if isinstance(content, np.ndarray):
            return from_array(content, path)
        if "format" in content:
            stream.seek(0)
            return from_matrix(sparse.load_npz(stream), path)
        if len(content) != 1:
            raise FileError(path, f"has the arrays {quote(content.files)}", "save only the graph, with numpy.save")
        return from_array(content[content.files[0]], path)


def _from_json(path: Path) -> Graph | EdgeList:
    """Read NetworkX's node-link, adjacency or dictionary data, a list of edges, or a matrix."""
    import networkx

    content: Any = read_json(path)
    if isinstance(content, list):
        if content and isinstance(content[0], dict):
            return from_tables(read_batches(path, COLUMNS))
        numeric = content and all(isinstance(value, int | float) for value in content[0])
        if numeric and (len(content), len(content[0])) != (2, 3):  # that shape is two weighted edges, as in text
            return from_array(content, path)
        return EdgeList([_edge(*edge) for edge in content])
    if "adjacency" in content:
        return networkx.adjacency_graph(content, multigraph=False)
    if "edges" in content or "links" in content:
        edges = [_edge(one["source"], one["target"], one) for one in content.get("edges", content.get("links"))]
        nodes = [_node(one["id"]) for one in content.get("nodes", ()) if "id" in one]
        if content.get("directed") not in (None, True, False):
            raise ValueError(f"directed is {quote(content['directed'])}, but must be true or false")
        return _from_edges(EdgeList(edges, nodes), bool(content.get("directed")), path)
    edges = []
    for source, targets in content.items():
        if not isinstance(targets, list | dict):
            raise ValueError(f"{quote(source)} is {quote(targets)}, not a list of neighbours")
        edges += [_edge(source, target, targets[target] if isinstance(targets, dict) else 1) for target in targets]
    return EdgeList(edges, [_node(node) for node in content])


def _node(name: object) -> str:
    if name is None or isinstance(name, dict):
        raise ValueError(f"a node is {quote(name)}, not a name or a number")
    return label(str(name))


def _edge(source: object, target: object, data: Any = 1) -> tuple[str, str, float]:
    return _node(source), _node(target), float(data.get("weight", 1) if isinstance(data, dict) else data)


def _from_edges(found: EdgeList, directed: bool | None, path: Path) -> Graph:
    import networkx

    if directed is None and found.asymmetric:
        directed = True
        warn(path, "is not symmetric, so entry (i, j) is an edge from node i to node j; `directed: true` confirms this")
    graph = networkx.DiGraph() if directed else networkx.Graph()
    graph.add_nodes_from(found.nodes)
    graph.add_weighted_edges_from(found.edges)
    has_repeats = len(found.edges) > graph.number_of_edges()
    for source, target, weight in found.edges if has_repeats else ():
        last = graph[source][target]["weight"]
        if abs(weight - last) > 1e-6 * abs(last):
            hint = "" if directed else "; for a weight in each direction, set `directed: true`"
            warn(
                path,
                f"the edge {quote(source)} - {quote(target)} has weights {weight:g} and {last:g}; using the last{hint}",
            )
            break
    return graph
