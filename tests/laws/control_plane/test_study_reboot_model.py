"""The jobs that a watch starts again, in random sequences of faults and commands on the modelled cluster."""

import random
from dataclasses import replace

import pytest

from kuiper.cluster.runs import active
from kuiper.cluster.runs.incomplete import due_for_restart, lost_before_start
from kuiper.cluster.runs.states import State, job_status
from kuiper.errors import Cause
from tests.support.modelled_cluster import Cluster, ModelRun

WAITING = (State.QUEUED, Cause.NONE)


class Study(Cluster):
    """Three jobs without `recover` on the hosts a, b and c. Each begins when rank 0 of those before it has ended."""

    def __init__(self):
        super().__init__()
        self.submit("default")
        [first] = self.runs
        first.job.series = "job"
        for number in "23":
            job = replace(first.job, run_id=number)
            self.runs.append(ModelRun(job, False, False, [WAITING] * 3, has_watcher=False, is_default=True))

    def set_fault(self, host, fault):
        super().set_fault(host, fault)
        for run in self.runs if fault == "off" else ():
            if run.processes[rank := run.hosts.index(host)] == WAITING:
                run.end([rank], State.LOST, Cause.REBOOTED)

    def status(self, run, of_watcher=False):
        seen = super().status(run).processes
        processes = [replace(one, alive=one.alive or (one.reached and one.state is State.QUEUED)) for one in seen]
        return active.with_phase(run.job, job_status(processes, False), active.Marks(is_stopped=run.is_stopped))

    def tick(self):
        if run := next((run for run in self.runs if not all(state.final for state, _ in run.processes)), None):
            run.processes = [(State.RUNNING, Cause.NONE) if one == WAITING else one for one in run.processes]
            self._train(run)

    def stop_run(self, run):
        run.is_stopped = True
        run.end([rank for rank, (state, _) in enumerate(run.processes) if not state.final], State.STOPPED)

    def watch(self):
        seen = self._seen()
        due = due_for_restart([pair for pair in seen if lost_before_start(*pair)], seen)
        for run in (run for run in self.runs if any(job is run.job for job in due)):
            assert not run.is_stopped, "a run starts after a stop"
            assert not run.step, "a run that has trained is restarted without `recover`"
            assert not self.faults, "a run is restarted on a silent host"
            assert (State.LOST, Cause.REBOOTED) in run.processes, "a healthy run is restarted"
            run.processes = [WAITING] * 3


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("number", range(3))
def test_a_watch_completes_every_job_that_had_not_begun(number):
    rng = random.Random(number)
    for _ in range(300):
        study = Study()
        for event in rng.choices(["off", "hidden", "repair", "stop", "watch", "tick"], [2, 1, 3, 1, 3, 6], k=rng.randint(1, 25)):
            if event in ("off", "hidden"):
                study.set_fault(rng.choice("abc"), event)
            elif event == "repair":
                study.faults.clear()
            elif event == "stop":
                study.stop_run(rng.choice(study.runs))
            else:
                getattr(study, event)()
        study.faults.clear()
        goes_on = not all(status.over for _, status in study._seen())
        owed = [run for run in study.runs if goes_on and not (run.step or run.is_stopped)]
        study.watch()
        for _ in range(50):
            study.tick()
        assert all(run.has_succeeded for run in owed)
