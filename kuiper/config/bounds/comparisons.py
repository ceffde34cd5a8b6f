"""Checks that the jobs of a study can be compared."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from kuiper._base.grouping import grouped
from kuiper.compat.keys import with_defaults
from kuiper.config import inline, targets
from kuiper.config.local_work import planned_work
from kuiper.config.scoring import expected_plan, requires_client_mean
from kuiper.spec.job import Spec
from kuiper.spec.problems import Problem


def comparison_problems(spec: Spec, confs: Sequence[Mapping[str, Any]]) -> Iterator[Problem]:
    """Yield the reasons why a table of some resolved job_confs would mislead, or could not be made."""
    folder, confs = spec.path.parent, [*map(with_defaults, confs)]
    for same in grouped(confs, lambda conf: repr(conf["local_update"])).values():
        function = same[0]["local_update"]
        varied = {"batch_size": {conf["batch_size"] for conf in same}}
        varied[f"algorithm.{planned_work(same[-1])[0]}"] = {planned_work(conf) for conf in same}
        for key in (key for key, values in varied.items() if len(values) > 1 and inline.is_inline(function)):
            if targets.ignores_batches(function["_target_"], folder):
                message = f"varies {key}, which only sets `batches`, and {function['_target_']} does not use them"
                remedy = f"give the function an argument, as in `local_update: {{..., value: '${{{key}}}'}}`"
                yield Problem(spec.location("study"), "study", message, remedy)
    needs_mean = any(map(requires_client_mean, confs)) and not any(conf["primary_metric"] for conf in confs)
    if needs_mean and not all(expected_plan(conf, folder).client_mean for conf in confs):
        message = "has jobs that score the clients' own models, and others that score only the server's model"
        remedy = "write `primary_metric: nodes_mean` in job_conf, or `client_holdout: 0.25` if clients lack test sets"
        yield Problem(spec.location("study"), "study", message, remedy)
