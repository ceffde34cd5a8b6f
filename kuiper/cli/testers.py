"""kuiper testers: choose the clients on whose data a model is tested."""

from collections import Counter
from pathlib import Path
from typing import Annotated

import typer

from kuiper.cli.options import AsJson, Quiet, Verbose
from kuiper.display.output import print_json
from kuiper.display.wrapping import say
from kuiper.errors import SpecError, UsageError

Counts = dict[str, Counter[str]]


def testers(
    path: Annotated[
        Path,
        typer.Argument(
            metavar="CLIENTS",
            help="CSV of a client map (client_id, sample_path, label_name, label_id) or of counts "
            "(client_id, label_name, samples). For --deviation also a pickle {sample name: client}.",
        ),
    ],
    deviation: Annotated[
        float | None,
        typer.Option(
            min=0,
            help="Compute how many random clients keep the error of their mean sample count below this fraction of "
            "the range of counts.",
        ),
    ] = None,
    confidence: Annotated[float, typer.Option(help="Confidence level for --deviation.")] = 0.8,
    want: Annotated[
        list[str],
        typer.Option(
            "--want", metavar="CLASS=SAMPLES", help="Select clients that hold this many samples of a class; repeatable."
        ),
    ] = [],  # noqa: B006 - Typer copies it
    max_clients: Annotated[int | None, typer.Option(min=1, help="Select at most this many clients.")] = None,
    devices: Annotated[
        Path | None, typer.Option(metavar="FILE", help="CSV: client_id, ms_per_sample, kbit_per_s.")
    ] = None,
    model_kbit: Annotated[float, typer.Option(min=0, help="Size of the model that each client downloads.")] = 0.0,
    as_json: AsJson = False,
    quiet: Quiet = False,
    verbose: Verbose = False,
) -> None:
    """Select clients for federated testing.

    --deviation computes how many clients to sample. --want selects clients and samples so that the slowest client
    finishes early.
    """
    from kuiper.files.client_maps import class_counts
    from kuiper.files.pickles import is_pickle

    if (deviation is None) == (not want):
        raise UsageError("give either --deviation or --want", "see `kuiper testers --help`")
    wanted = dict(_wanted(text) for text in want)
    counts = _pickled(path, bool(want)) if is_pickle(path) else class_counts(path)
    known = {name for of in counts.values() for name in of}
    if unknown := wanted.keys() - known:
        raise SpecError(
            f"{path}: no client has class {min(unknown)}", f"some of its classes: {', '.join(sorted(known)[:10])}"
        )
    from kuiper.selection import testing  # numpy and scipy are imported only here

    if deviation is not None:
        sizes = [sum(of.values()) for of in counts.values()]
        spread = max(max(sizes) - min(sizes), 1)
        count = testing.by_deviation(deviation * spread, spread, len(counts), confidence)
        print_json({"clients": count, "of": len(counts)}) if as_json else say(f"{count} of {len(counts)} clients")
        return
    profiles = None if devices is None else _devices(devices, counts)
    found = testing.by_category(wanted, max_clients, counts, profiles, model_kbit)
    if as_json:
        print_json({"clients": found.samples, "seconds": round(found.seconds, 6)})
        return
    for client, samples in found.samples.items():
        say(f"{client}: {', '.join(f'{number} {one}' for one, number in samples.items())}")
    if not quiet:
        say(f"{len(found.samples)} clients; the slowest takes {found.seconds:.3g} s")


def _wanted(text: str) -> tuple[str, int]:
    from kuiper.files.cells import label

    name, _, number = text.rpartition("=")
    if not name or not number.isdecimal():
        raise UsageError(f"--want is {text!r}, and must be CLASS=SAMPLES", "write `--want dog=100`")
    return label(name), int(number)


def _pickled(path: Path, with_classes: bool) -> Counts:
    """Read how many samples each client has from a pickle as Oort's, which names no classes."""
    from kuiper.spec.client_count import samples_by_client

    try:
        sizes = samples_by_client(str(path))
    except SpecError as error:
        raise SpecError(error.message, "give a .csv, or a pickle {sample name: client}") from error
    if with_classes or not sizes:
        raise SpecError(f"{path}: names no {'classes' if sizes else 'clients'}", "give a .csv that has them")
    return {str(client): Counter({"": size}) for client, size in sizes.items()}


def _devices(path: Path, counts: Counts) -> dict[str, tuple[float, float]]:
    """Read the milliseconds per sample and the bandwidth of each client."""
    from kuiper.files.traces import capacities_by_client

    found = capacities_by_client(path)
    if missing := counts.keys() - found.keys():
        raise SpecError(f"{path}: client {min(missing)} is missing", "add a line for it")
    return dict(found)
