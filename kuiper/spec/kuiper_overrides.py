"""Overrides of a file in Kuiper's format, which may use Kuiper's keys as well as ours."""

from collections.abc import Callable, Sequence

from kuiper import registry
from kuiper.spec import schema
from kuiper.spec.kuiper_keys import Dialect
from kuiper.spec.merge import Names
from kuiper.spec.overrides import Edit, apply
from kuiper.spec.source import Document


def in_their_keys(edits: Sequence[Edit], document: Document, dialect: Dialect, names: Names) -> list[Edit]:
    """Return the edits that have to be made before the file is translated."""
    keys = {edit.path[-1] for edit in edits}
    has_length = bool(document.data["job_conf"].keys() & {"epochs", "rounds"})

    def is_theirs(edit: Edit) -> bool:
        key = edit.path[-1]
        if edit.path[:-1] != ("job_conf",) or key not in dialect.keys:
            return False
        if key == "epochs":  # Theirs are rounds. Ours serve a user who gives up rounds for another algorithm.
            return edit.value is not None and "rounds" not in keys and (has_length or "algorithm" not in keys)
        if key == "model":
            values = edit.value if edit.is_sweep else [edit.value]
            return any(isinstance(value, str) and value not in names[key] for value in values)
        return key not in (*schema.VALUES, *schema.GROUPS)

    return list(filter(is_theirs, edits))


def write(edit: Edit, document: Document, dialect: Dialect, choices: Callable[[], Names]) -> None:
    """Make an edit in the untranslated file. It replaces the other spellings of its key."""
    conf, word = document.data["job_conf"], edit.path[-1]
    key = dialect.keys[word]
    for other in [other for other in conf if other != word and key.to and not edit.prefix]:
        if dialect.keys.get(other) == key or (other == key.to and other not in schema.GROUPS):
            del conf[other]
    apply(edit, document, choices)


def drop_unfit_defaults(edit: Edit, document: Document) -> None:
    """Remove those of Kuiper's defaults that a newly chosen choice has no parameter for, as adam has no momentum."""
    conf, group = document.data["job_conf"], edit.path[-1]
    if group in schema.GROUPS and isinstance(edit.value, str) and (choice := registry.table(group).get(edit.value)):
        for key in [key for key in conf if key.startswith(f"{group}.") and ("job_conf", key) not in document.locations]:
            if key.partition(".")[2] not in choice:
                del conf[key]


def translated(edit: Edit, document: Document) -> list[Edit]:
    """Return the values that an edit has set in the translated file, to set them again in the order of all edits."""
    return [
        Edit(edit.location, "", key, value)
        for key, value in document.data["job_conf"].items()
        if key not in schema.GROUPS and document.location("job_conf", key) == edit.location
    ]
