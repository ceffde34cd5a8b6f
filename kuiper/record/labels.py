"""labels.json of a run: the number of training samples of each class that each node holds."""

import json
from pathlib import Path
from typing import Any

from kuiper.compat import formats
from kuiper.errors import RecordError

LABELS = "labels.json"


def read_labels(path: Path) -> dict[str, Any] | None:
    """Return the counts that `kuiper.runtime.build.label_counts` made; None if the run has none.

    Raises:
        RecordError: the file is damaged.
    """
    try:
        content = formats.unstamped(path, json.loads(path.read_bytes()))
        return {key: content[key] for key in ("nodes", "classes", "counts", "all_nodes", "all_classes")}
    except FileNotFoundError:
        return None
    except (OSError, ValueError, LookupError, AttributeError) as error:
        raise RecordError(f"cannot read {path}: {error!r}", "delete the file; only a figure needs it") from error
