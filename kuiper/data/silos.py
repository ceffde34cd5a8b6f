"""Datasets that belong to one client each, and stay in the process that hosts it.

All processes share one report per client: its sizes, its classes, the layout of a batch and a digest. From the reports
each process builds the same `ClientData`, in which only the samples of its own clients can be read.
"""

import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper.data.class_numbers import numberings, require_same
from kuiper.data.dataset import Dataset
from kuiper.data.layout import described, ids_equal_to_labels, layout_of, stand_in
from kuiper.data.source import Batch, Source, digest_of
from kuiper.data.torch_source import TorchSource
from kuiper.errors import DifferentData, JobFailed, SpecError

Report = dict[str, Any]
"""The description of one client's data, as JSON. It holds no sample and no label."""
SERVER = "server"
"""The key of the report on the server's test set. The key of a client's report is its id, as text."""


def describe(data: Dataset, batch_size: int) -> Report:
    """Return the report on a client's data. A client without a test set has its training set as `data.test`."""
    train, tested = data.train, data.test is not data.train
    weights = () if data.train_weights is None else (data.train_weights,)
    wrapped = [one for one in (train, data.test)[: 1 + tested] if isinstance(one, TorchSource)]
    batches = {size: data._first_batch(size) for size in (2, batch_size)}
    return {
        "train": len(train),
        "test": len(data.test) if tested else 0,
        "digest": digest_of(train.digest(), train.labels, tested and data.test.digest(), *weights),
        "classes": data.classes,
        "names": list(data.names),
        "numberings": [each for one in wrapped for each in numberings(one).values()],
        "tokens": data.vocabulary,
        "labelled": train.labels is not None,
        "next_token": data.next_token,
        "shapes_vary": data._shapes_vary,
        "layouts": {str(size): layout_of(batch) for size, batch in batches.items()},
        "labels_are_ids": ids_equal_to_labels(*batches[batch_size]) is not None,
    }


class Silos(Source):
    """The training samples of client 0, then those of client 1, and so on. A batch comes from one client.

    Args:
        load: returns the data of a client, and the report on it.
        hosted: results of `load` for the clients of this process.
        reports: of all clients in order.

    Attributes:
        weights: (N,) sampling weights, NaN where a client has none. Like `labels`, they are known for hosted clients.
        ask: if set, it scores a model in the processes that host the clients; see `client_scores`.
    """

    def __init__(
        self,
        load: Callable[[int], tuple[Dataset, Report]],
        hosted: Mapping[int, tuple[Dataset, Report]],
        reports: list[Report],
    ) -> None:
        self._load, self.reports, self._pid = load, reports, os.getpid()
        self.bounds = np.cumsum([0, *(report["train"] for report in reports)])
        if all(report["labelled"] for report in reports):
            self.labels = torch.zeros(len(self), dtype=torch.int64)
        self.weights = np.full(len(self), np.nan)
        self.ask: Callable[[Tensor, list[int], bool], dict[int, dict[str, Any]]] | None = None
        self.hosted: dict[int, Dataset] = {}
        for client, loaded in hosted.items():
            self.host(client, loaded)

    def __len__(self) -> int:
        return int(self.bounds[-1])

    def host(self, client: int, loaded: tuple[Dataset, Report] | None = None) -> None:
        """Make a client's samples readable in this process.

        Raises:
            DifferentData: they are not the ones that the client reported first.
        """
        data, report = loaded or self._load(client)
        require_unchanged(f"client {client}", self.reports[client], report)
        own = slice(*self.bounds[client : client + 2])
        if self.labels is not None:
            self.labels[own] = data.labels
        if data.train_weights is not None:
            self.weights[own] = data.train_weights
        self.hosted[client] = data

    def of(self, client: int) -> Dataset:
        """Return the data of a client of this process."""
        if client not in self.hosted:
            if os.getpid() == self._pid:
                raise JobFailed(f"the data of client {client} is in another process")
            self.host(client)  # this loader process started before the client moved to its parent
        return self.hosted[client]

    def take(self, indices: np.ndarray, key: int = 0) -> Batch:
        [client] = np.unique(np.searchsorted(self.bounds, indices, "right") - 1).tolist()
        return self.of(client).train.take(indices - self.bounds[client], key)

    def unwrapped(self, indices: np.ndarray) -> tuple[Source, np.ndarray]:
        client = int(np.searchsorted(self.bounds, indices[0], "right")) - 1
        return self.of(client).train.unwrapped(indices - self.bounds[client])

    def digest(self) -> str:
        return digest_of(*(report["digest"] for report in self.reports))


@dataclass(frozen=True)
class ClientData(Dataset):
    """The data of all clients. Models are built from synthetic batches, which are the same in every process.

    Attributes:
        silos: the training set, also where `train` reads it ahead.
        has_test_set: True if this process holds the server's test set. Otherwise `test` must not be read.
    """

    silos: Silos = field(kw_only=True)
    has_test_set: bool = field(kw_only=True)

    @cached_property
    def example(self) -> Batch:
        return self._first_batch(2)

    @property
    def next_token(self) -> bool:
        return any(report["next_token"] for report in self.silos.reports)

    @cached_property
    def _shapes_vary(self) -> bool:
        return any(report["shapes_vary"] for report in self.silos.reports)

    def _first_batch(self, size: int) -> Batch:
        report = self.silos.reports[0]
        return stand_in(report["layouts"][str(size)], report.get("labels_are_ids", False))


def joined(silos: Silos, server_report: Report | None, server: Dataset | None) -> ClientData:
    """Return the dataset of a job.

    Args:
        server_report: on the server's test set, if the job has one.
        server: that set, if this process holds it.

    Raises:
        SpecError: one model cannot take the samples of all.
    """
    named = {f"client {client}": report for client, report in enumerate(silos.reports)}
    _require_one_layout(named)
    named |= {"the test set of `dataset`": server_report} if server_report else {}
    classes, names = max(report["classes"] for report in named.values()), _class_names(named)
    numbered = [(f"at {owner}", each) for owner, report in named.items() for each in report.get("numberings", ())]
    require_same("client_dataset", numbered)
    test, validation = (server.test, server.validation) if server else (silos, None)
    return ClientData(
        silos,
        silos.labels,
        test,
        test.labels,
        classes,
        names=names if len(names) == classes else (),
        validation_x=validation,
        validation_y=None if validation is None else validation.labels,
        tokens=max(report["tokens"] for report in named.values()),
        train_weights=silos.weights,
        silos=silos,
        has_test_set=server is not None,
    )


def require_unchanged(owner: str, first: Report, now: Report) -> None:
    """Raise DifferentData if two reports of one owner have different digests."""
    if first["digest"] != now["digest"]:
        then, found = (f"{report['train']} samples with digest {report['digest'][:12]}" for report in (first, now))
        raise DifferentData(
            f"the data of {owner} is not what this run began with: it was {then}, and is {found}",
            "run each client on a host that has its original data, or submit the job again for a new run",
        )


def _require_one_layout(named: Mapping[str, Report]) -> None:
    sizes = not any(report["shapes_vary"] for report in named.values())
    layouts = {owner: described(report["layouts"]["2"], sizes) for owner, report in named.items()}
    for owner, layout in layouts.items():
        if layout != layouts["client 0"]:
            raise SpecError(
                f"a batch of two samples is {layouts['client 0']} at client 0, and {layout} at {owner}",
                "all clients train one model: give their samples the same shapes and dtypes",
                key="client_dataset",
            )


def _class_names(named: Mapping[str, Report]) -> tuple[str, ...]:
    """Return the class names. ImageFolders number their classes differently if one of them lacks a class."""
    fullest = max(named, key=lambda owner: len(named[owner]["names"]))
    names = named[fullest]["names"]
    for owner, report in named.items():
        for number, (name, other) in enumerate(zip(names, report["names"], strict=False)):
            if name != other:
                raise SpecError(
                    f"class {number} is {name!r} at {fullest}, and {other!r} at {owner}",
                    "give every client the same class folders, or map its labels with a target_transform",
                    key="client_dataset",
                )
    return tuple(names)
