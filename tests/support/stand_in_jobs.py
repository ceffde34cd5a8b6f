"""Submit jobs with a hand-made configuration or command, to test the control plane without training."""

from contextlib import contextmanager
from unittest.mock import patch

from kuiper.cluster import submit
from kuiper.cluster.progress import silent
from kuiper.kinds import training


@contextmanager
def stand_ins(configure, argv=training.process_argv):
    """Let `submit` take each job's configuration from `configure(spec of the job)`, and each command from `argv`."""
    with (patch.object(training, "process_argv", argv),
          patch.object(submit, "composed", lambda spec, *_: [(one, configure(one)) for one in spec.each()])):
        yield


def launch(spec, configure, progress=silent, argv=training.process_argv):
    with stand_ins(configure, argv):
        return submit.submit(spec, progress=progress)
