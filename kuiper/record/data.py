"""data.json of a run: digests of the data set that each process held when it first joined."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from kuiper.compat import formats
from kuiper.errors import RecordError
from kuiper.record.atomic import write_json

Digests = Mapping[str, str]


def write_data(
    path: Path,
    dataset: str,
    source: Mapping[str, str],
    held: Mapping[str, Digests],
    frozen: str = "",
    clients: Mapping[str, Any] | None = None,
    split: str = "",
) -> None:
    """Write the record.

    Args:
        dataset: its name.
        source: where rank 0 read it, by parameter.
        held: digests of the parts of the data set, by the name of the process.
        frozen: digest of the model's frozen tensors, if it has any.
        clients: the reports on the data of `client_dataset`, if the job has it.
        split: digest of the samples that each node trains on.

    Raises:
        RecordError: it cannot be written.
    """
    optional = {key: value for key, value in (("frozen", frozen), ("clients", clients), ("split", split)) if value}
    write_json(path, {"dataset": dataset, "source": source, "held": held, **optional})


def read_data(path: Path) -> dict[str, Any]:
    """Return `held`, `frozen`, `clients` and `split` as `write_data` takes them; they are empty without a record.

    Raises:
        RecordError: the record is damaged.
    """
    optional = {"frozen": "", "clients": {}, "split": ""}
    try:
        record = formats.unstamped(path, json.loads(path.read_bytes()))
        return {"held": record["held"]} | {key: record.get(key, empty) for key, empty in optional.items()}
    except FileNotFoundError:
        return {"held": {}, **optional}
    except (OSError, ValueError, LookupError, TypeError, AttributeError) as error:
        raise RecordError(f"cannot read {path}: {error}", "submit the job again") from error
