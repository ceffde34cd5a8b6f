"""The settings of a run that refer to `${seed}`. They do not make its seeds different configurations.

`job.seed_references` has the end of each such value, from the seed on, both resolved and as written:
`{"dataset.path": ["2.npz", "${seed}.npz"]}`. The beginning is left out, because it changes when a project moves.
"""

from collections.abc import Iterator, Mapping
from typing import Any

SEED_REFERENCES = "seed_references"
PLACEHOLDER = "<seed>"


def find_references(value: Any, seed: int, *path: str) -> Iterator[tuple[str, list[str]]]:
    """Yield the entries of `job.seed_references`, given a job_conf that was resolved with PLACEHOLDER as its seed."""
    if isinstance(value, dict | list):
        for key, each in value.items() if isinstance(value, dict) else enumerate(value):
            yield from find_references(each, seed, *path, str(key))
    elif isinstance(value, str) and PLACEHOLDER in value and path != ("seed",):
        end = value[value.index(PLACEHOLDER) :].rstrip("/")
        yield ".".join(path), [end.replace(PLACEHOLDER, text) for text in (str(seed), "${seed}")]


def conf_of_all_seeds(config: Mapping[str, Any]) -> Any:
    """Return the job_conf of a run with `${seed}` wherever its spec referred to the seed."""
    if not (references := config.get("job", {}).get(SEED_REFERENCES)):
        return config["conf"]

    def restored(value: Any, *path: str) -> Any:
        if isinstance(value, dict):
            return {key: restored(each, *path, str(key)) for key, each in value.items()}
        if isinstance(value, list):
            return [restored(each, *path, str(index)) for index, each in enumerate(value)]
        resolved, written = references.get(".".join(path), ("", ""))
        text = str(value).rstrip("/")
        return text.removesuffix(resolved) + written if written and text.endswith(resolved) else value

    conf = restored(config["conf"])
    if "topology.path" in references:  # The edges are the content of that file.
        conf["topology"].pop("edges", None)
    return conf
