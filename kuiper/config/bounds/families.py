"""The check of keys that only some families of algorithms use."""

import json

from kuiper import registry
from kuiper.spec.job_conf import DEFAULTS, VALUES
from kuiper.spec.problems import Report


def check(conf: registry.Conf, good: set[str], report: Report) -> None:
    """Report each key that is set although the algorithm would ignore it, and remove it from `good`."""
    if "algorithm" not in good:
        return
    algorithm = conf["algorithm"]
    for name, key in VALUES.items():
        is_unused = key.families and registry.family(algorithm) not in key.families
        if is_unused and name in good and conf[name] != DEFAULTS[name]:
            message = f"is set, and algorithm {algorithm['_name_']} does not use it"
            remedy = f"leave it out, or choose a {' or '.join(key.families)} algorithm"
            report(name, message, remedy, f"{name}={json.dumps(key.default)}")
            good.discard(name)
