"""The data set of a run: the same for all its processes, from its beginning to its end."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from kuiper.data.silos import SERVER, Report, require_unchanged
from kuiper.errors import DifferentData, JobFailed
from kuiper.files.user_paths import data_folder
from kuiper.link.transport.mesh.holding import Holding, difference, pack, unpack
from kuiper.record.data import Digests, read_data, write_data

RECORD = "data.json"
NAMED = 3
"""Processes with different data that an error names."""


class RunData:
    """The data set of a process; on rank 0, also the condition on all others, and its record (data.json).

    Attributes:
        holding: digests that the mesh compares.
    """

    def __init__(self, config: Mapping[str, Any], run_dir: Path, rank: int) -> None:
        self.holding = Holding(same=not config["conf"].get("allow_different_data"))
        self._dataset = config["conf"]["dataset"]
        self._partition, self._split = config["conf"]["partition"]["_target_"], ""
        self._processes = config["processes"]
        self._record = run_dir / RECORD
        self._rank = rank
        self._clients, self._reports = config["conf"]["num_workers"], dict[str, Report]()

    @property
    def digests(self) -> Digests:
        """Digests of the data set of this process, by its parts."""
        return unpack(self.holding.data)

    def hold(self, digests: Digests, form: str, frozen: str = "") -> None:
        """Remember the data set that was loaded; rank 0 compares it with that of the beginning of the run.

        Args:
            form: shape and classes of its samples.
            frozen: digest of the model's frozen tensors, which are never sent and so must be equal everywhere.

        Raises:
            DifferentData: it has changed since the run began.
        """
        holding = self.holding
        holding.frozen, form = frozen, f"frozen weights {frozen}, {form}" if frozen else form
        if not self._rank and read_data(self._record)["frozen"] not in ("", frozen):
            raise DifferentData(
                "the frozen weights of the model have changed since this run began",
                "bring back the weights that it began with, or submit the job again for a new run",
            )
        files = (f"{parameter} {path}" for parameter, path in self._source().items())
        holding.data, holding.form = pack(digests, form), form
        holding.source = ", ".join([self._dataset["_name_"], *files])
        held = {} if self._rank else read_data(self._record)["held"]
        ranks = {process["name"]: rank for rank, process in enumerate(self._processes)}
        holding.known |= {ranks[name]: pack(parts, form) for name, parts in held.items()}
        began = holding.known.pop(0, holding.data)
        if began != holding.data:
            changed = difference(began, holding.data, "on record", "now")
            loader = self._dataset["_target_"]
            seeding = "" if loader.startswith("kuiper.") else f"; if {loader} draws a split, seed that with its `seed`"
            raise DifferentData(
                f"the data of this run has changed since it began: of {holding.source} {changed}",
                f"bring back the files that it began with, or submit the job again for a new run{seeding}",
            )

    def hold_split(self, digest: str) -> None:
        """Remember the digest of the split. Rank 0 raises DifferentData if the run began with another one."""
        self._split = digest
        if not self._rank and read_data(self._record)["split"] not in ("", digest):
            raise DifferentData(
                f"the split has changed since this run began: {self._partition} now gives the nodes other samples",
                "let that function draw only from its argument `rng`, and submit the job again for a new run",
                key="partition",
            )

    def _completed(self, reports: dict[str, Report]) -> dict[str, Report]:
        """Return the reports of all clients on rank 0. Those of absent clients come from the record of the run.

        Raises:
            DifferentData: the data of a client has changed since the run began.
            JobFailed: a client has never reported.
        """
        recorded = read_data(self._record)["clients"]
        for key in (key for key in reports if key in recorded):
            require_unchanged("the server" if key == SERVER else f"client {key}", recorded[key], reports[key])
        self._reports = recorded | reports
        absent = {client for client in range(self._clients) if str(client) not in self._reports}
        if absent:
            names = [f"{each['name']} on {each['host']}" for each in self._processes if absent & set(each["nodes"])]
            raise JobFailed(
                f"{', '.join(names[:NAMED])} failed or did not join in time, and the job cannot start "
                f"without the sizes and classes of clients {sorted(absent)[:10]}",
                "look for the first error: `kuiper logs JOB --errors`; slow loading needs a larger join_timeout",
                key="client_dataset",
            )
        return self._reports

    def require_same(self, different: Mapping[int, bytes]) -> None:
        """Raise DifferentData if processes were refused; `different` has their digests by rank."""
        if not different:
            return
        processes = [(rank, self._processes[rank]) for rank in sorted(different)]
        refusals = [
            self.holding.refusal(rank, f"{process['name']} on {process['host']}", different[rank])
            for rank, process in processes
        ]
        if len(refusals) > NAMED:
            refusals[NAMED:] = [f"and so do {len(refusals) - NAMED} more"]
        raise DifferentData("; ".join(refusals) + f" ({self.holding.source})", self.holding.remedy)

    def keep(self) -> None:
        """Write the digests of all processes that have joined."""
        held = {0: self.holding.data, **self.holding.known}
        named = {self._processes[rank]["name"]: unpack(data) for rank, data in sorted(held.items())}
        name, frozen = self._dataset["_name_"], self.holding.frozen
        write_data(self._record, name, self._source(), named, frozen, self._reports, self._split)

    def _source(self) -> dict[str, str]:
        """Return the paths of the data set's files on this host, by the parameter that sets them."""
        parameters = self._dataset.get("_files_") or ()
        return {parameter: str(data_folder(self._dataset[parameter])) for parameter in parameters}
