"""Reports large arrays among the user's objects, of which every node that changes them needs its own copy."""

from torch import nn

from kuiper.boundary.objects import Change
from kuiper.boundary.places import ArrayValues, Place, TensorValues
from kuiper.tasks.notices import warn_once

_NOTABLE_BYTES = 100e6
_REMEDY = "keep only the node's own part, in `state`"


def warn_of_table(change: Change, place: Place, node: int, nodes: int, module: nn.Module) -> None:
    """Warn if a node has changed its own row of an array that has one for each of the `nodes`."""
    array = place.live
    if not isinstance(place, ArrayValues | TensorValues) or array.shape[:1] != (nodes,) or nodes < 2:
        return
    if nodes * array.nbytes < _NOTABLE_BYTES:
        return
    new = change.value if isinstance(place, ArrayValues) else change.value[0]
    if new.shape == array.shape and (new[node - 1] == array[node - 1]).all() and (new[node] != array[node]).any():
        warn_once(
            module,
            f"{change.name} has a row for each of the {nodes:,} nodes, and each node keeps its own copy of all rows. "
            f"That takes {nodes * array.nbytes / 1e6:,.0f} MB, and grows quadratically with the nodes; {_REMEDY}",
        )
