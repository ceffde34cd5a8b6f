"""Client maps of the form {client: [sample indices]}."""

import io
import json
import pickle
from collections import defaultdict

import numpy as np
import pytest
import torch

from kuiper.data import Dataset
from kuiper.data.clients import with_client_map
from kuiper.data.from_torch import as_dataset
from kuiper.errors import SpecError
from kuiper.files.client_maps import client_sizes
from tests.laws.own_jobs import configure
from tests.support.building import PartBuilder


def from_numpy(content):
    np.save(stream := io.BytesIO(), content)
    return stream.getvalue()


def from_torch(content):
    torch.save(content, stream := io.BytesIO())
    return stream.getvalue()


ROWS = [[4, 0, 2], [1, 3]]
LISTS = {10: [1, 3], 9: [4, 0, 2]}
ARRAYS = {np.int64(client): np.array(each, ">i4" if client == 9 else float) for client, each in LISTS.items()}
FILES = {
    "rows.json": json.dumps(ROWS, indent=1), "rows.txt": repr(list(map(np.array, ROWS))), "rows.pkl": pickle.dumps(ROWS),
    "wrapped.json": json.dumps({"unit": "client", "clients": 2, "train": LISTS, "test": [[0], [1]], "class_counts": [[3, 0], [0, 2]]}),
    "deep.txt": repr({"classes": [0, 1], "split": {"seed": None, "indices": ROWS}}), "users.json": json.dumps({"runs": [{}, {}], "user_groups": LISTS}),
    "map.npy": from_numpy(ARRAYS), "rows.npy": from_numpy(np.array(list(map(np.array, ROWS)), object)),
    "map.pt": from_torch({"alpha": np.float32(0.5), "map": ARRAYS, "unused": np.array([])}),
    "views.pth": from_torch(torch.tensor([4, 0, 2, 1, 3]).split(3)),
    "frame.json": json.dumps({"client_id": dict(enumerate([0, 1, 0, 1, 0]))}),
    "lines.jsonl": "\n".join(json.dumps({"client_id": row % 2}) for row in range(5)),
    "map.json": json.dumps(LISTS), "indented": json.dumps(LISTS, indent=2), "marked.json": json.dumps(LISTS).encode("utf-8-sig"),
    "map.txt": f"# a split\n{LISTS}\n", "sets.py": "{10: {1, 3}, 9: (4, 0, 2),}", "numpy.txt": repr(ARRAYS),
    "names.json": '{"b": [0, 2, 4], "a": [1, 3]}', "map.pkl": pickle.dumps(defaultdict(list, LISTS)),
    "sets.pkl": pickle.dumps({client: set(each) for client, each in ARRAYS.items()}, 3),
    "columns.json": '{"client_id": [0, 1, 0, 1, 0]}', **{f"{protocol}.dat": pickle.dumps(ARRAYS, protocol) for protocol in range(6)},
}


def clients(path, content):
    path.write_bytes(content if isinstance(content, bytes) else content.encode())
    x, y = torch.zeros(5, 1), torch.arange(5) % 2
    return with_client_map(Dataset(x, y, x, y, classes=2), str(path)).train_clients.tolist()


@pytest.mark.parametrize("name", FILES)
def test_every_format_gives_the_same_clients(name, tmp_path, caplog):
    assert clients(tmp_path / name, FILES[name]) == [0, 1, 0, 1, 0]
    assert sorted(client_sizes(tmp_path / name).values()) == [2, 3] and not caplog.text


@pytest.mark.parametrize("content, says", [
    ("{0: [5]}", "index 5"), ("{0: [-1]}", "-1"), ("{0: [1.5]}", "1.5"), ("{0: [True]}", "(?i)true"), ("{0: [1], 1: 2}", "not a list"),
    ('{"0": [1], "0": [2]}', "twice"), ("{0: array([0, ..., 4])}", "indices"), ("{0: [1],\n1: [2", "map:2"),
    ('// a split\n{"0": [1]}', "map:1"), ('```json\n{"0": [1]}\n```\n', "map:1"), ('{"0": [1, 2]}'.encode("utf-16"), "UTF-8"),
    ("{0: [print(1)]}", "print"), (pickle.dumps({0: [print]}), "print"), (pickle.dumps({0: np.eye(2)}), "indices"),
], ids=lambda each: str(each)[:20])
def test_anything_else_is_refused_and_not_run(content, says, tmp_path, capsys):
    with pytest.raises(SpecError, match=says):
        clients(tmp_path / "map", content)
    assert not capsys.readouterr().out


@pytest.mark.parametrize("validation", [0, 0.2])
def test_clients_may_share_samples(validation, tmp_path):
    lists = [list(range(40)), [20, *range(20, 60)], list(range(60))]
    (tmp_path / "map.txt").write_text(repr(dict(enumerate(lists))))
    partition = {"client_map": {"path": str(tmp_path / "map.txt")}}
    builder = PartBuilder(configure(tmp_path, {"dataset": "synthetic", "partition": partition, "num_workers": 3, "validation": validation}))
    whole, data = builder.samples().train_x, builder.dataset()
    held = data.validation_x.tolist() if validation else []
    for listed, shard in zip(lists, builder.shards(data), strict=True):
        assert data.train_x[shard].tolist() == [each for each in whole[listed].tolist() if each not in held]


@pytest.mark.parametrize("content", [
    '{"0": {"train": [0, 1], "test": [2]}, "1": {"train": [3], "test": [4]}}', '{"a": {"train": [0], "test": [1]}}',
    json.dumps({"iid": LISTS, "skewed": LISTS}), json.dumps({"test": LISTS}), "[0, 1, 0, 1, 0]", "[]", "{}", "[0, 1]\n[2, 3]",
    '[{"client": 0, "indices": [0, 1]}]', '{"a.png": 0}', from_numpy(np.arange(5)), from_numpy({0: [print]}), from_numpy(LISTS)[:150],
    from_torch({0: [print]}), from_torch(torch.nn.Linear(2, 2).state_dict()), from_torch(LISTS)[:150],
], ids=lambda each: str(len(each)))
def test_the_error_for_another_form_shows_the_expected_one(content, tmp_path):
    with pytest.raises(SpecError) as raised:
        clients(tmp_path / "map.json", content)
    assert "{0: [0, 2], 1: [1, 3]}" in raised.value.remedy


@pytest.mark.parametrize("save", [from_numpy, pickle.dumps, lambda array: from_torch(torch.from_numpy(array))])
def test_each_row_of_a_matrix_is_a_client(save, tmp_path):
    assert clients(tmp_path / "map", save(np.array([[0, 1], [2, 3]]).T)) == [0, 1, 0, 1, -1]


@pytest.mark.parametrize("sizes", [(8, 6), (4, 4), (2, 5)])
def test_each_client_may_have_a_plain_list_of_pairs(sizes):
    clients = [[(torch.full((3,), float(client)), torch.tensor(n % 2)) for n in range(size)] for client, size in enumerate(sizes)]
    data = as_dataset((clients, clients[1]))
    owners = [0] * sizes[0] + [1] * sizes[1]
    assert data.train_clients.tolist() == owners == data.train.take(np.arange(len(owners)))[0][:, 0].tolist()
    assert len(data.test) == sizes[1]


def test_tagged_sentences_with_a_collate_function_are_not_clients():
    sentences = [[(word, word % 2) for word in range(5)]] * 6
    data = as_dataset({"train": sentences, "test": sentences[:2], "collate_fn": lambda batch: torch.tensor(batch).unbind(-1)})
    assert (len(data.train), len(data.test), data.train_clients) == (6, 2, None)
