"""Find the user's code behind an exception, and open pdb there."""

from pathlib import Path
from types import FrameType, TracebackType

from kuiper._base.user_code import is_own, own_frames
from kuiper.errors import KuiperError


def causes(error: BaseException) -> list[BaseException]:
    """List an exception and those that it wraps, from the outside in."""
    found = [error]
    for each in found:
        inner = each.exceptions if isinstance(each, BaseExceptionGroup) else [each.__cause__ or each.__context__]
        found += [one for one in inner if one is not None and one not in found]
    return found


def users_error(error: BaseException) -> BaseException | None:
    """Return the outermost exception that passed through the user's code, preferably not one of kuiper's own."""
    return min(filter(own_frames, causes(error)), key=lambda each: isinstance(each, KuiperError), default=None)


def debug(error: BaseException) -> None:
    """Open pdb in the innermost frame of the user's code, or else where the exception was raised."""
    import pdb

    class Debugger(pdb.Pdb):
        def get_stack(self, f: FrameType | None, t: TracebackType | None) -> tuple[list[tuple[FrameType, int]], int]:
            stack, last = super().get_stack(f, t)
            own = [index for index, (frame, _) in enumerate(stack) if is_own(Path(frame.f_code.co_filename))]
            return stack, max(own, default=last)

    debugger = Debugger()
    debugger.reset()
    debugger.interaction(None, error.__traceback__)
