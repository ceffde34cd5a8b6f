"""The scripts that a FedScale file names. A custom script is a custom algorithm, which kuiper cannot run."""

import posixpath
import re

from kuiper.spec.kuiper_keys import KuiperKey

ENTRIES = ("aggregator_entry", "executor_entry")
STANDARD = KuiperKey(says="every process runs kuiper's own code")
ASSUMED = KuiperKey(says="taken for FedScale's standard script of that name")
CUSTOM = KuiperKey(
    only=(None, ""),
    remedy="kuiper cannot run a custom FedScale script, and would train something else without it: port it as an "
    "algorithm of your own (docs/extending.md), or remove this key to run FedScale's standard training",
)
SCRIPTS = {
    r"/async_aggregator\.py": KuiperKey(implies=("algorithm", "fedbuff"), says="it is `algorithm: fedbuff` here"),
    r"/(localDP|differential_privacy)/customized_executor\.py": KuiperKey(
        implies=("local_dp", "gaussian"), says="it is `local_dp: gaussian` here"
    ),
    r"/containerization/(aggregator|executor)_ctnr\.py": STANDARD,
    r"/(aggregation/aggregator|execution/executor|core/aggregator|core/executor)\.py": STANDARD,
    r"/examples/.*": CUSTOM,
    r"/(aggregator|executor)\.py": ASSUMED,
}
"""Meaning of a script by the end of its path. The first match counts."""


def script_key(exp_path: object, entry: object) -> KuiperKey:
    """Return the meaning of an entry, which is a path below `exp_path`."""
    path = posixpath.normpath(f"/{exp_path}/{entry}")
    return next((key for pattern, key in SCRIPTS.items() if re.search(rf"{pattern}\Z", path)), CUSTOM)
