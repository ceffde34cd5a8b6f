"""Graph files, written by the libraries that define their formats."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import networkx as nx
import numpy as np
import pandas
import pytest
import scipy.io
import scipy.sparse

from kuiper.errors import SpecError
from kuiper.topology.known_graphs import read

# Irregular, and with more than ten nodes, so that numbering the nodes as text gives another graph.
EDGES = [(node, (node + 1) % 12, 0.25 * (node + 1)) for node in range(12)] + [(2, 10, 7.0), (0, 5, 0.5)]
PAIRS = np.array(EDGES)[:, :2].astype(int)
Writer = Callable[[Any, Path], Any]


def lines(form: str, head: str = "", encoding: str = "utf-8") -> Writer:
    return lambda _, path: path.write_bytes((head + "".join(form.format(*edge) + "\n" for edge in EDGES)).encode(encoding))


def as_json(convert: Callable[[Any], Any]) -> Writer:
    return lambda graph, path: path.write_text(json.dumps(convert(graph)))


WEIGHTED: dict[str, Writer] = {
    "default.edgelist": nx.write_edgelist,
    "default.edgelist.gz": nx.write_edgelist,
    "commas.txt": lambda graph, path: nx.write_edgelist(graph, path, delimiter=","),
    "numpy_weights.txt": lines("{} {} {{'color': '#f00', 'weight': np.float64({})}}"),
    "weighted.txt": nx.write_weighted_edgelist,
    "multiline.txt": nx.write_multiline_adjlist,
    "g.GraphML": nx.write_graphml,
    "g.gml": nx.write_gml,
    "g.gexf": nx.write_gexf,
    "g.net": nx.write_pajek,
    "node_link.json": as_json(nx.node_link_data),
    "adjacency.json": as_json(nx.adjacency_data),
    "dicts.json": as_json(nx.to_dict_of_dicts),
    "edges.json": as_json(lambda graph: list(graph.edges(data=True))),
    "savetxt.txt": lambda _, path: np.savetxt(path, EDGES),
    "savetxt_header.txt": lambda _, path: np.savetxt(path, np.array(EDGES)[:, ::-1], header="weight target source"),
    "matrix.txt": lambda graph, path: np.savetxt(path, nx.to_numpy_array(graph)),
    "matrix.csv": lambda graph, path: np.savetxt(path, nx.to_numpy_array(graph), "%g", ","),
    "matrix.npy": lambda graph, path: np.save(path, nx.to_numpy_array(graph)),
    "matrix.npz": lambda graph, path: scipy.sparse.save_npz(path, nx.to_scipy_sparse_array(graph)),
    "matrix.mtx": lambda graph, path: scipy.io.mmwrite(path, nx.to_scipy_sparse_array(graph)),
    "frame.csv": lambda graph, path: nx.to_pandas_adjacency(graph).to_csv(path),
    "frame.tsv": lambda graph, path: nx.to_pandas_adjacency(graph).to_csv(path, sep="\t"),
    "edges.csv": lambda graph, path: nx.to_pandas_edgelist(graph).to_csv(path),
    "edges.tsv": lambda graph, path: nx.to_pandas_edgelist(graph).to_csv(path, sep="\t"),
    "german.csv": lambda graph, path: nx.to_pandas_edgelist(graph).to_csv(path, sep=";", decimal=","),
    "edges.parquet": lambda graph, path: nx.to_pandas_edgelist(graph).to_parquet(path),
    "reordered.csv": lines("{2},{1},{0}", "My graph\n\nWeight,To,From\n", "utf-8-sig"),
    "names.csv": lines("node {:02},node {:02},{}"),
    "mixed.txt": lines("  {}\t{}  {} # an edge"),
}
UNWEIGHTED: dict[str, Writer] = {
    "adjacency.txt": nx.write_adjlist,
    "lists.json": as_json(nx.to_dict_of_lists),
    "pairs.npy": lambda _, path: np.save(path, PAIRS),
    "edge_index.txt": lambda _, path: np.savetxt(path, PAIRS.T),
    "header.txt": lines("{} {}", "source target\n"),
    "unknown_header.txt": lines("{} {}", "von nach\n"),
    "default_header.csv": lambda _, path: pandas.DataFrame(PAIRS).to_csv(path),
    "decentralizepy.edges": lines("{} {}", "12\n"),
    "percent.txt": lines("{} {}", "% a graph\n", "utf-8-sig"),
    "snap.txt": lines("{}\t{}", "# Nodes: 12\n# FromNodeId\tToNodeId\n"),
}


@pytest.mark.parametrize("directed", [None, True])
@pytest.mark.parametrize("name", [*WEIGHTED, *UNWEIGHTED])
def test_every_format_gives_the_graph_that_was_written(name: str, directed: bool | None, tmp_path: Path) -> None:
    graph = nx.DiGraph() if directed else nx.Graph()
    graph.add_weighted_edges_from(EDGES)
    (WEIGHTED | UNWEIGHTED)[name](graph, tmp_path / name)
    expected = [[a, b, weight if name in WEIGHTED else 1] for a, b, weight in EDGES]
    expected += [] if directed else [[b, a, weight] for a, b, weight in expected]
    assert sorted(read(tmp_path / name, directed)) == sorted(expected)


@pytest.mark.parametrize(("text", "pairs"), [
    ("0 1\n", "01"),
    ("0 1\n1 2\n", "01 12"),
    ("0 1 1\n1 2 1\n2 0 1\n", "01 02 12"),  # three weighted edges
    ("0 1 0\n1 0 1\n0 1 0\n", "01 12"),  # a matrix of the same shape
    ("0 -- 1\n1 -- 2\n", "01 12"),
    ("0: 1, 2\n1: 0\n2: 0\n", "01 02"),
    ("u v\nv w\n", "01 12"),  # nodes, not a header
    ("a b\nc d\n", "01 23"),
    ("0,0 0,1\n0,1 1,1\n", "01 12"),
    ("(0, 0) (1, 0) {}\n(0, 0) (0, 1) {}\n", "01 02"),
    ("4\n1 3\n0 2\n1 3\n0 2\n", "01 03 12 23"),  # the neighbours of each node
    ("4\n0 1\n1 2\n2 3\n3 0\n", "01 03 12 23"),
])  # fmt: skip
def test_forms_that_look_alike(text: str, pairs: str, tmp_path: Path) -> None:
    (tmp_path / "graph").write_text(text)
    assert sorted(f"{a}{b}" for a, b, _ in read(tmp_path / "graph") if a < b) == pairs.split()


def test_an_asymmetric_matrix_is_directed(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    np.save(tmp_path / "ring.npy", np.roll(np.eye(4), 1, axis=1))
    assert sorted(read(tmp_path / "ring.npy")) == [[0, 1, 1], [1, 2, 1], [2, 3, 1], [3, 0, 1]]
    assert "is not symmetric" in caplog.text


def test_a_truncated_file_and_pickled_objects_are_refused(tmp_path: Path) -> None:
    (tmp_path / "cut.edges").write_text("12\n0 1\n1 2\n")
    with pytest.raises(SpecError, match="declares 12 nodes, but its edges connect 3"):
        read(tmp_path / "cut.edges")
    np.save(tmp_path / "objects.npy", np.array([{}]))
    with pytest.raises(SpecError, match=r"objects\.npy cannot be read as a graph"):
        read(tmp_path / "objects.npy")
