"""One process of a job: it builds its part from the configuration and runs its role."""

from __future__ import annotations

import asyncio
import gc
import json
import math
import os
import shutil
import socket
import sys
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path
from typing import Any, cast

import numpy as np

from kuiper import registry
from kuiper._base.memory.allocator import trim
from kuiper._base.roles import WORKER
from kuiper.agent.grace import grace_of
from kuiper.agent.protocol import CHECKPOINT_PLAN, PULSE, UNRESUMABLE
from kuiper.algorithms.base import Algorithm, JobParts
from kuiper.attacks.adversary import Adversary
from kuiper.compat.keys import with_defaults
from kuiper.config.bounds import client_data
from kuiper.config.bounds.saved_model import space_warning
from kuiper.data.silos import ClientData
from kuiper.errors import FINAL, QuorumLost
from kuiper.identity.code_digest import imported, running
from kuiper.identity.environment import environment
from kuiper.learner.client_scorer import ClientScorer
from kuiper.learner.device import device_of, fallback_warning, name_of
from kuiper.learner.saved import ModelWriter
from kuiper.learner.user_code.short_data import succeeds_on_short_data
from kuiper.link import Link
from kuiper.link.build import local_links
from kuiper.link.placement import Placement
from kuiper.link.transport.mesh.peers import Mesh
from kuiper.record import Recorder
from kuiper.record.atomic import write_json
from kuiper.record.checkpoints import CheckpointManager
from kuiper.record.inputs import recording_inputs
from kuiper.record.trackers.user_log import capturing_wandb, logged
from kuiper.record.train_clock import TrainClock
from kuiper.results.caveats import BYPASSED, NO_EFFECT, UNCHECKED
from kuiper.results.corrections.tensor_rule import SENDS_REWRITTEN, sending_rewritten
from kuiper.results.starting import announce
from kuiper.results.wandb_run import trackers_of_job
from kuiper.runtime.agreement import Agreement
from kuiper.runtime.build import Builder
from kuiper.runtime.build.inferred import announce_statistics, used_settings, warn_of_unowned_validation
from kuiper.runtime.checkpoint_policy import CheckpointPolicy
from kuiper.runtime.checkpoint_timer import CheckpointTimer
from kuiper.runtime.checks.attack_watch import attack_without_effect, watch_attacks
from kuiper.runtime.checks.bypassed_scores import bypassed_scores
from kuiper.runtime.checks.data_use import report_data_use
from kuiper.runtime.checks.gpu_start import start_on_gpu
from kuiper.runtime.checks.length import length_dependence
from kuiper.runtime.checks.state_size import StateSizeCheck
from kuiper.runtime.conditions import initial_conditions
from kuiper.runtime.continuation import UNSAVED_FILE, Continuation
from kuiper.runtime.cores import Cores
from kuiper.runtime.joining import Joining
from kuiper.runtime.learner_setup import build_learner, configure_torch, write_label_counts
from kuiper.runtime.peer_events import PeerEvents
from kuiper.runtime.pool import advise_on_gpus, pooled
from kuiper.runtime.pulse import Pulse
from kuiper.runtime.repeated import RepeatedErrors
from kuiper.runtime.resume_check import ResumeCheck
from kuiper.runtime.rollback import Rollback
from kuiper.runtime.run_data import RunData
from kuiper.runtime.second_start import SecondStart
from kuiper.runtime.silos import Coordinator, Member
from kuiper.runtime.start_plan import Start, plan_start
from kuiper.runtime.stopping import Stopping
from kuiper.runtime.warm_up import pausing_for_kernels, rehearse
from kuiper.runtime.worker_activity import WorkerActivity


class Process:
    """A process of a job.

    Args:
        config: the resolved configuration.
        run_dir: of the run.
        rank: of the process.
        listener: a bound socket for a job of several processes.
        resume: continue from the newest checkpoint that all processes have.
        attempt: how often the agent has restarted this process.
        pool: the cores on which a simulation may start more processes; None for no more.
        queued: the job waits in the queue of each host, and rank 0 may have to wait longer than this process.
    """

    def __init__(
        self,
        config: Mapping[str, Any],
        run_dir: Path,
        rank: int,
        listener: socket.socket | None = None,
        resume: bool = False,
        attempt: int = 0,
        pool: Cores | None = None,
        queued: bool = False,
    ) -> None:
        self.second_start = SecondStart(config, run_dir, rank)
        if self.second_start.begins:
            resume, attempt = False, 0
        self.config = config = sending_rewritten(config) if self.second_start.sends_rewritten else config
        self.conf = with_defaults(config["conf"])
        self.plan = config["processes"]
        self.run_dir = run_dir
        self.rank = rank
        self.listener = listener
        self.has_server = registry.has_server(self.conf["algorithm"])
        self.placement = Placement.of(self.plan, self.conf["num_workers"], self.has_server)
        self._start = start = plan_start(config, resume, attempt)
        self.resume, self.rolls_back, self.attempt = start.resumes, start.rolls_back, attempt
        self.folder = run_dir / self.plan[rank]["name"]
        # Until all have agreed on a step, no process can rejoin, so rank 0 begins again at any loss.
        at_any_loss = start.rolls_back or rank == 0
        self.rollback = Rollback(registry.restarts(config), start.restarts_used, at_any_loss, self.folder)
        recover, own_limit = config["job"].get("recover"), "on_failure.hang" in config["job"].get("settings", {})
        self._pulse = Pulse(Path(os.environ[PULSE]) if os.environ.get(PULSE) else None, adapts=not own_limit)
        is_new = not (resume or attempt)
        self._errors = RepeatedErrors(
            self.folder if recover else None, is_new and bool(recover or registry.restarts(config))
        )
        self.pool, self._earlier_modules = pool, set(sys.modules)
        self.queued, self._resume_check = queued, ResumeCheck(config, self.folder)
        announce(self.folder, "importing your modules, loading data and building the model")
        self.device = device_of(self.plan, rank)
        found = environment(running(), config["job"].get("git")) | {"device": name_of(self.device)}
        write_json((run_dir if rank == 0 else self.folder) / "environment.json", found)
        self.unit = registry.unit(self.conf)
        with ExitStack() as stack:  # before the user's modules are imported, which may bind `wandb.log`
            stack.enter_context(capturing_wandb(config, rank == 0 and "wandb" in trackers_of_job(config)))
            self.builder = Builder(config)
            score, capture = self.builder.leading, stack.pop_all()
        self.recorder = Recorder(
            self.folder,
            self.plan[rank]["name"],
            self.header() if rank == 0 else None,
            self.builder.values.on_divergence,
            self.unit,
            score,
        )
        self.recorder.after_trackers.push(capture)
        self.recorder._on_progress, self.recorder._on_phase = self._pulse.beat, self._on_phase
        self._activity: WorkerActivity | None = None
        self._state_size: StateSizeCheck | None = None
        self._saved = ModelWriter()
        if rank == 0:
            self.recorder.train_clock = TrainClock(self.conf["clock"] == "virtual", seconds=0.0)
        warning = fallback_warning() if (self.plan[rank]["device"], self.device) == ("auto", "cpu") else ""
        write_json(self.folder / "device.json", {"device": found["device"], "warning": warning})
        if warning:
            self.recorder.log.warning("%s", warning)
        interval, log = self.conf["checkpoint_interval"], self.recorder.log
        self._timer = self._make_timer()
        self._stopping = Stopping(self._timer, self.unit, self._save_model) if self._timer else None
        self.checkpoints = CheckpointManager(self.folder / "checkpoint", interval, log.warning, self.unit, self._timer)
        self.rollback.before_exit = self._save_model
        (self.folder / CHECKPOINT_PLAN).unlink(missing_ok=True)
        self._pid, self._is_ending = os.getpid(), False
        self.data = RunData(config, run_dir, rank)
        self._events = PeerEvents(self.recorder, self.unit, held=start.resumes)
        self._continuation = Continuation(
            start,
            config["job"]["run_id"],
            rank,
            self.builder,
            self.recorder,
            self.start,
            lambda step: self._algorithm.evaluates(step),
        )
        self._joining = Joining(
            config, run_dir, rank, start, self.placement, self.data, self._pulse, listener, queued, self.ended
        )
        self.builder._exchange = self._joining.exchange_reports
        if config["job"]["mode"] != "simulate":
            self.builder.hosted = self.plan[rank]["nodes"] if self.placement.roles[rank] == WORKER else ()
            self.builder.loads_test_set = rank == 0

    def _make_timer(self) -> CheckpointTimer | None:
        job = self.config["job"]
        recover, default = job.get("recover") or {}, job.get("default_checkpoints")
        if not (recover or default or self.conf["checkpoint_interval"]):
            return None
        automatic = default or recover.get("automatic")
        grace, _ = grace_of(str(self.folder))
        policy = CheckpointPolicy(automatic or recover.get("every") or math.inf, grace, is_automatic=bool(automatic))
        return CheckpointTimer(policy, self.folder, self._pulse, is_optional=bool(default), is_binding=bool(recover))

    def _on_phase(self, name: str, is_over: bool) -> None:
        self._pulse.phase(name, is_over)
        self._resume_check.on_phase(name, is_over)
        if self._state_size and name == "compute" and is_over:
            self._state_size.update()
        if self._activity and self.placement.roles[self.rank] == WORKER:
            self._activity.phase(name, is_over)

    def header(self) -> dict[str, Any]:
        """Return the description of the job for training_perf."""
        job, conf = self.config["job"], self.config["conf"]
        server = conf.get("server_optimizer", {"_name_": "average"})["_name_"]
        return {
            "data_set": conf["dataset"]["_name_"],
            "model": conf["model"].get("name", conf["model"]["_name_"]),  # of torchvision's, resnet18
            "sample_mode": (conf.get("server_select") or conf.get("selector", {})).get("_name_", "all"),
            "gradient_policy": "+".join([conf["algorithm"]["_name_"], *([] if server == "average" else [server])]),
            "task": job["task"],
            "job_name": job["job_name"],
            "run_id": job["run_id"],
            "seed": conf["seed"],
            "config": conf,
            "seed_references": job.get("seed_references", {}),
        }

    def run(self) -> None:
        """Build the job and run its role to the last step.

        Raises:
            KuiperError: any problem, with a remedy.
        """
        try:
            with self._errors.watched(), self.second_start.watching():
                self._run()
        except BaseException:
            if self._stopping:  # A signal that has also reached helper processes and peers may have caused the error.
                self._stopping.end()
            self._save_model()
            raise
        finally:
            if self._stopping:
                self._stopping.close()
            if os.getpid() == self._pid:
                self.checkpoints.states.close()

    def _save_model(self) -> None:
        """Write the newest model of a job that ends early."""
        try:
            self._saved.write_held()
        except Exception as error:  # It must not hide why the job ends.
            self.recorder.log.warning("the model is not saved: %s", error)

    def _run(self) -> None:
        builder = self.builder
        configure_torch(builder, self.device)
        if self.rank == 0:
            self.recorder.track(trackers_of_job(self.config), self.config)
            for line in client_data.warnings(self.conf):
                self.recorder.log.warning("%s", line)
        with recording_inputs(self.config, self.rank, self.folder):
            adversary = self._adversary = builder.adversary()
            learner = build_learner(builder, adversary, self.device, self._trains, self.data, self.folder)
        if reason := learner.model.step.facts.unresumable:
            write_json(self.folder / UNRESUMABLE, {"reason": reason})
        self.recorder.reading_advice = builder.reading_advice
        if self.rank == 0:
            write_label_counts(builder, learner, self.folder)
            self.recorder.set_caveats(report_data_use(builder, learner.data))
        saved = self._saved = builder.model_writer(learner.data, self.folder, learner.model.module)
        if self.rank == 0:
            self._check_space(saved.expected_bytes(learner.model.module))
        job = builder.job(adversary, learner, self.recorder, self.checkpoints, saved)
        self.recorder.set_primary_metric(builder.primary_metric(job.node_scoring.plan))
        job = self._resume_check.with_checked_schedule(job)
        if self._start.parent:
            self._start.parent.set_model(job.theta)
        if self.device != "cpu":
            start_on_gpu(builder, learner.parameters, (self.folder if self.rank else self.run_dir) / "environment.json")
            advise_on_gpus(builder)
        self.recorder.set_caveats({UNCHECKED: builder.unchecked})
        self._algorithm = builder.algorithm(job, records=False)
        if not self.resume:
            if self._start.kind is Start.FRESH:
                self.recorder.metrics.cut(0)  # of a run that begins again
                if self.checkpoints.timer.is_optional:
                    self.checkpoints.remove_all()
            self.start(job)
            self._continuation.record_move(0)
        if self.rank == 0 and (bypassed := bypassed_scores(self.conf, learner)):
            self.recorder.log.warning("%s", bypassed)
            self.recorder.set_caveats({BYPASSED: bypassed})
        trim()  # Trial calls free many tensors, and so does the warm-up.
        self.warm_up(self._algorithm)
        trim()
        if job.in_process or self.placement.roles[self.rank] == WORKER:
            hosted = job.nodes if job.in_process else self.placement.blocks[self.rank]
            self._state_size = StateSizeCheck(self.config, self._algorithm, len(hosted))
            self._state_size.update()
        if not self._start.origin:  # The checkpoint of another run fixes which tensors are sent.
            self.second_start.tensors = learner.model.rewritten
        watch_attacks(self.conf, adversary, self._algorithm, self.recorder)
        gc.freeze()  # the garbage collector need not scan these objects again
        role = self.simulate if self.config["job"]["mode"] == "simulate" else self.deploy
        try:
            with (
                pausing_for_kernels(self.recorder.train_clock),
                self._resume_check.watching(builder, job, self._earlier_modules),
                pooled(builder, job, self.pool, self._earlier_modules),
            ):
                asyncio.run(role(builder, job, adversary))
        finally:
            self._pulse.stop()  # trackers may take long to close
        if not (self._start.recovers and role == self.deploy):  # else `deploy` has, before its goodbye
            self.finish(job)

    def _check_space(self, size: int) -> None:
        if warning := space_warning(size, str(self.folder), shutil.disk_usage(self.folder).free):
            self.recorder.log.warning("%s", warning)

    @property
    def _trains(self) -> bool:
        """True if nodes train in this process. A server may train on root data, or fine-tune before it scores."""
        if self.config["job"]["mode"] == "simulate" or self.placement.roles[self.rank] == WORKER:
            return True
        return bool(self.builder.values.fine_tune_steps) or "root" in self.conf.get("aggregator", {}).get(
            "_context_", ()
        )

    def finish(self, job: JobParts) -> None:
        """Complete the record, and tell the agent that nothing is left to start this process again for."""
        if self._timer and not self._timer.is_stopping:
            self._timer.close()
        values: dict[str, Any] = {"model_step": job.saved.step}
        if self.rank == 0 and self.checkpoints.is_on:
            values["length_dependence"] = length_dependence(self.builder, job, self._algorithm)
        where = f" in {self.folder.name}" if len(self.plan) > 1 else ""
        self.recorder.set_caveats({NO_EFFECT: attack_without_effect(self.conf, self._adversary, where)})
        self.recorder.end(int(job.ending.last), **{name: value for name, value in values.items() if value})
        write_json(self.folder / "code.json", {"files": imported()})
        (self.folder / CHECKPOINT_PLAN).unlink(missing_ok=True)
        if self._timer and self._timer.is_obsolete:
            self.checkpoints.remove_all()
        if registry.restarts(self.config):
            write_json(self.folder / "finished", {"step": int(job.ending.last)})

    def warm_up(self, algorithm: Algorithm) -> None:
        """Make the first calls, which import and compile, before the job's clock starts."""
        if self._trains and len(algorithm.job.learner.batches.hosted):
            model = algorithm.job.learner.model

            def train() -> bool:
                with model.node_calls.restoring_globals(model.module):
                    algorithm.warm_up_rows()
                return True

            if not succeeds_on_short_data(train, model.step.facts.short_lengths):
                train()
        if self.rank == 0:
            algorithm.warm_up()
        if self.conf["clock"] == "wall":
            job = algorithm.job
            everyone = np.union1d(job.nodes, [*job.servers, job.observer])
            nodes = everyone if job.in_process else self.placement.blocks[self.rank]
            rehearse(self.conf, algorithm, self._adversary, nodes)

    def terminate(self, leave: Callable[[], None]) -> None:
        """End the process. If it can, it first writes a checkpoint, at a step on which all processes agree."""
        if os.getpid() != self._pid:  # A process that the user's code has forked inherits the signal handler.
            return leave()
        if self._is_ending or (self._stopping and self._stopping.begin()):
            return
        self._is_ending = True
        self._save_model()
        self.recorder.close_trackers()
        leave()

    def _start_clocks(self, job: JobParts, rejoins: bool = False) -> None:
        self._resume_check.start(job, rejoins)
        logged(None)  # drops the values of checks and warm-up calls
        self._pulse.start()
        if self._timer:
            self._timer.start(self.checkpoints.step, job.theta.nbytes, job.learner.model.step.facts.unresumable)

    async def _release_checkpoints(self, job: JobParts, mesh: Mesh | None = None) -> None:
        """After the last step, learn from rank 0 whether the default checkpoints are still needed."""
        if self._timer is None or not self._timer.is_optional or job.ending.paused:
            return
        if self.rank == 0:
            self._timer.succeed()
        elif mesh and self.checkpoints.oldest():
            mesh.handler.shut()
            await asyncio.to_thread(mesh.wait_gone, 0)

    async def simulate(self, builder: Builder, job: JobParts, adversary: Adversary) -> None:
        """Run all nodes in this process, over the local link."""
        announce(self.folder, None)
        self.data.keep()
        serving, working = local_links(builder.n, adversary, builder.clock(), max(1, len(builder.servers)))
        server, workers = (builder.algorithm(job, records) for records in (True, False))
        job.checkpoints.roles = frozenset({"serve", "work"} if server.stateful else {"serve"})
        if self.resume:
            self.continue_from(job, job.checkpoints.newest_undamaged() or self.first_step())
        self._start_clocks(job)

        async def serve() -> None:
            await server.serve(serving)
            await serving.close()

        async with asyncio.TaskGroup() as group:
            group.create_task(serve())
            group.create_task(workers.work(working))
        await self._release_checkpoints(job)

    async def deploy(self, builder: Builder, job: JobParts, adversary: Adversary) -> None:
        """Run the nodes of this process, over the mesh or over collectives."""
        algorithm = builder.algorithm(job, records=True)
        serves = self.placement.roles[self.rank] != WORKER
        job.checkpoints.roles = frozenset({"serve"} if serves else {"work"} if algorithm.stateful else ())
        job.learner.model.node_calls.unsaved_file = self.folder / UNSAVED_FILE
        if self.rank == 0:  # the submitter must know it when the workers' hosts are gone
            write_json(self.folder / "state.json", {"stateful": bool(algorithm.stateful)})
        link, mesh = self.link(builder, job, algorithm, adversary)
        if self._timer and self._stopping and (isinstance(mesh, Mesh) or self._timer.is_binding):
            self._timer.attach(mesh, self.conf, algorithm)
            self._stopping.attach(mesh)
        else:  # A custom transport cannot carry the timer's messages, so it is never started.
            self._timer = None
        if isinstance(mesh, Mesh) and self.second_start.replace_process:
            self.second_start.attach(mesh)
        else:
            self.second_start.tensors = ()
        if self.has_server and self.conf["clock"] == "wall" and isinstance(mesh, Mesh):  # custom transports have none
            self._activity = WorkerActivity(mesh, self.placement, self.recorder.train_clock, algorithm.trains_ahead)
        side, data = self._joining.side, cast(ClientData, job.learner.data)
        if isinstance(side, Coordinator):
            side.attach(mesh, data.silos)
        roles = [self._run_role(job, algorithm, link, mesh)]
        if isinstance(side, Member):  # it goes on after the role has ended, until the last evaluation
            scorer = ClientScorer(job.learner, job.optimizer, job.node_scoring, job.nodes)
            roles.append(side.serve(data.silos, scorer, job.learner.model))
        try:
            await asyncio.gather(*roles)
        finally:
            if side is not None:
                side.close()

    async def _run_role(self, job: JobParts, algorithm: Algorithm, link: Link, mesh: Mesh) -> None:
        serves = self.placement.roles[self.rank] != WORKER
        awaited = self.has_server and self.conf["clock"] == "virtual"
        self._events.of_a_return = {"state_reset": algorithm.stateful, "awaited": awaited}
        self._joining.announce_waiting()
        self.connect(mesh)
        await link.start()
        announce(self.folder, None)
        try:
            if mesh.returns and self.has_server:
                self._return_to_server(job)
            elif mesh.returns:
                await self.rejoin(link, job)
            elif self.resume:
                self.continue_from(job, await self.agree(link, job, algorithm.stateful))
                if job.checkpoints.step and job.ending.watched:
                    await algorithm.share_verdict(link, job.checkpoints.step)
            self.rollback.at_any_loss = self.rolls_back
            self._start_clocks(job, rejoins=bool(mesh.returns))
            self._errors.needs_files = False
            with self._errors.watched(), self.second_start.watching():
                await (algorithm.serve(link) if serves else algorithm.work(link))
            await self._release_checkpoints(job, mesh)
            if self._start.recovers:  # a rollback needs every process: none leaves before rank 0 has finished
                mesh.handler.shut()
                await asyncio.to_thread(mesh.wait_gone, 0)
                self.finish(job)
        except BaseException as error:
            causes_rollback = self.rolls_back or (self._start.recovers and self.rank == 0)
            if not causes_rollback or isinstance(error, FINAL):  # else the others have to take it for a loss
                await link.close(failed=True)
            raise
        await link.close()

    def link(self, builder: Builder, job: JobParts, algorithm: Algorithm, adversary: Adversary) -> tuple[Link, Mesh]:
        """Build the link to the other processes, and its mesh, which is not connected yet."""
        return self._joining.link(builder, job, algorithm, adversary, self.notify, self.rollback)

    def start(self, job: JobParts) -> None:
        """Write the first line of the record."""
        conf, settings = self.conf, used_settings(self.config, job)
        announce_statistics(settings)
        if self.rank == 0:
            warn_of_unowned_validation(self.config, job)
        conditions = (
            {} if self.rank else initial_conditions(self._algorithm, self.data.digests, self.data.holding.frozen)
        )
        if conditions and self._start.parent:
            conditions["initial_model"] = self._start.parent.initial_model()
        self.recorder.start(
            steps=job.steps,
            unit=self.unit,
            algorithm=conf["algorithm"]["_name_"],
            model=conf["model"]["_name_"],
            dataset=conf["dataset"]["_name_"],
            parameters=job.learner.parameters,
            processes=len(self.plan),
            num_workers=len(job.nodes),
            samples=len(job.learner.data.trainable),
            byzantine=job.byzantine.tolist(),
            data=self.data.digests,
            settings=settings,
            scoring=asdict(job.node_scoring.plan),
            **({"conditions": conditions} if conditions else {}),
            **({} if self.builder.shortcuts else {"shortcuts": False}),
            **({SENDS_REWRITTEN: True} if self.second_start.sends_rewritten else {}),
            **({"reestimated": True} if job.learner.model.reestimated else {}),
        )

    def continue_from(self, job: JobParts, step: int, now: float | None = None) -> None:
        """Load the state after `step`, from which the roles begin; step 0 is the start of the run.

        Args:
            now: seconds on the job's clock; None: when the state was written.
        """
        self._continuation.load(job, step, now)
        self._events.release()

    def _return_to_server(self, job: JobParts) -> None:
        """Prepare a restarted worker to answer the next request with fresh state."""
        job.checkpoints.rejoin()
        if self.resume:  # else `run` has
            self.start(job)
        self._events.release()

    def first_step(self) -> int:
        """Return 0 if the job has not trained yet, so that it can begin again without a checkpoint.

        So does one that is rolled back before its second checkpoint: the first may not be whole.

        Raises:
            JobFailed: the job has trained. Its record stays.
        """
        return self._continuation.first_step(self.checkpoints)

    async def agree(self, link: Link, job: JobParts, stateful: bool) -> int:
        """Agree on the newest step of which every process has an undamaged checkpoint; 0 before the first.

        A process without a part in a step (it was gone, or too slow for the quorum) needs no checkpoint of it.
        They also agree on the rollbacks that are left.

        Raises:
            JobFailed: there is no such step, and the job has trained.
        """
        agreement = Agreement(
            self.config, self.placement, job.checkpoints, stateful, self.recorder, self.notify, self.first_step
        )
        return await agreement.reach(link, self.rollback)

    async def rejoin(self, link: Link, job: JobParts) -> None:
        """Take part again after the next checkpoint of all peers, with the newest state that this process has."""
        try:
            step, now = await link.group.rejoin()
        except QuorumLost:
            if link.lost(np.array([job.observer])).any():
                raise
            step, now = job.steps, 0.0  # the job has ended meanwhile
        link.set_times(np.full(len(link.nodes), now))
        self.continue_from(job, step, now)

    def connect(self, mesh: Mesh) -> None:
        """Connect to the others. A process that does not join in time is lost; the gathers decide if that matters.

        Raises:
            HostError: rank 0 cannot be reached.
            DifferentData: a process holds another data set than rank 0.
        """
        self._joining.connect(mesh)

    def ended(self, rank: int) -> str:
        """Describe how a process has ended for good; '' if it has not, or runs on another host.

        Its agent writes this to exit.json.
        """
        try:
            end = json.loads((self.run_dir / self.plan[rank]["name"] / "exit.json").read_bytes())
        except (OSError, ValueError):
            return ""
        return f"ended by signal {end['signal']}" if end["signal"] else f"ended with exit code {end['code']}"

    def notify(self, event: str, **values: Any) -> None:
        """Report an event to the user, in the log and among the metrics."""
        self._events.add(event, values)
