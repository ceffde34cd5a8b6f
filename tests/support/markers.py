"""Find the processes of a run on this machine."""

from kuiper.agent import processes, protocol


def marked(run_id):
    return processes.marked(**{protocol.RUN_MARKER: run_id})
