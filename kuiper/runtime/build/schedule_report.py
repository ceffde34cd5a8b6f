"""Log the learning rates of a schedule that `check` cannot compute."""

from contextlib import suppress

from kuiper.config.bounds.schedule import BUILT_IN, Schedule, known_factors, rates_text, sampled_steps, warnings
from kuiper.config.sizes import Conf
from kuiper.optim.torch_schedule import Plateau, Precomputed
from kuiper.runtime.build.inferred import log


def reported(conf: Conf, schedule: Schedule, steps: int) -> Schedule:
    """Log a schedule's rates and warnings, and return the schedule to train with.

    A user's function may keep state, so it is not called ahead. It is reported when the job reaches its last step.
    """
    is_precomputed = isinstance(schedule, Precomputed)
    if isinstance(schedule, Plateau) or (not is_precomputed and known_factors(conf)):
        return schedule
    wanted, factors = sampled_steps(steps), dict[int, float]()

    def observed(step: int, length: int) -> float:
        factor = schedule(step, length)
        if step in wanted and step not in factors:
            factors[step] = float(factor)
            if len(factors) == len(wanted) and (text := rates_text(conf, factors)):
                log.info("schedule: %s", text)
                for line in warnings(conf, factors):
                    log.warning("%s", line)
        return factor

    if not (is_precomputed or conf["schedule"]["_target_"].startswith(BUILT_IN)):
        return observed
    with suppress(OverflowError):
        for step in wanted:
            observed(step, steps)
    return schedule
