"""The parts of the pool: a learner in workers, shared memory, the decision to use workers, and the share of the cores."""

import errno
import mmap
import os
import sys
import threading
import time
from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest
import torch

from kuiper.agent.survey import available_memory, cpu_limit
from kuiper.aggregation.sums import partial_sum
from kuiper.learner import learner as learner_module
from kuiper.learner.pool import pace, workers
from kuiper.learner.pool.codec import Codec
from kuiper.learner.pool.memory import SharedMemory
from kuiper.learner.pool.pool import Pool
from kuiper.learner.pool.tasks import Task
from kuiper.learner.task_context import TaskContext
from kuiper.optim import SGD
from kuiper.runtime import cores
from tests.support.learners import NODES, N, dense, learner, points

SGD_ = SGD(0.2, momentum=0.9)


@pytest.fixture
def pooled():
    """A learner with two workers, and what its pool announces."""
    ours, said = learner(dense(0.2), eval_batch_size=16), []
    pool = ours.model.pool = Pool(TaskContext(ours, SGD_, (), set(sys.modules), None), lambda *_: 2, True, said.append)
    yield ours, said
    pool.close()


@pytest.mark.parametrize("nodes", [1, 2, 10, 57, 1000])
@pytest.mark.parametrize("processes", [1, 2, 7])
def test_chunks_cover_every_place_once_and_shrink(nodes, processes):
    dealt = list(pace.chunks(nodes, processes))
    assert [place for start, end in dealt for place in range(start, end)] == list(range(nodes))
    sizes = [end - start for start, end in dealt]
    assert sizes == sorted(sizes, reverse=True) and len(sizes) >= min(nodes, 2 * processes)


def test_results_and_generators_are_those_of_a_plain_learner_and_stay_while_held(pooled):
    (ours, said), plain, held = pooled, learner(dense(0.2), eval_batch_size=16), []
    for batch in range(1, 5):
        thetas, few = points(plain.size, N + 1), NODES[batch % 4 :]
        how = {"mu": 0.1, "offsets": thetas[1 : 1 + len(few)], "utility": True}
        calls = [lambda one: one.gradients(thetas[0], NODES, batch), lambda one: one.gradients(thetas[1:], NODES, batch),
                 lambda one: one.updates(thetas[0], few, batch, 3, SGD_, 0.5, **how), lambda one: one.updates(thetas[0], few, batch, 2, SGD(0.1), 1.0)]
        held += [[(*call(one), torch.rand(3), torch.manual_seed(0))[:3] for one in (ours, plain)] for call in calls]
    for (rows, values, drawn), (expected, expected_values, expected_draw) in held:
        assert torch.equal(rows, expected) and torch.equal(drawn, expected_draw)
        np.testing.assert_equal(values, expected_values)
    assert ours.evaluate(thetas[0]) == plain.evaluate(thetas[0]) and ours.evaluate_all(thetas) == list(map(plain.evaluate, thetas))
    assert len(said) == 1 and "2 processes" in said[0] and ours.model.pool.shares(held[-1][0][0])


def test_workers_add_up_shared_rows_with_the_same_bits(pooled, monkeypatch):
    monkeypatch.setattr(learner_module, "_POOLED_SUM", 1)
    (ours, _), weights = pooled, np.linspace(0.1, 0.7, N)
    rows, _ = [ours.gradients(points(ours.size, 1)[0], NODES, 1) for _ in range(2)][-1]  # The first call starts the workers.
    for some in (rows, rows[1:], rows.clone()):
        assert torch.equal(ours.weighted_sum(some, weights[: len(some)]), partial_sum(some, weights[: len(some)].tolist()))
    assert ours.model.pool.shares(ours.weighted_sum(rows, weights))


def test_the_largest_tasks_begin_first_and_results_keep_their_order(pooled):
    pool, sizes = pooled[0].model.pool, [1, 5, 2, 4, 3]
    found = list(pool.map("test", [Task(partial(begun, size), size=size) for size in sizes]))
    assert [size for size, _, _ in found] == sizes and os.getpid() not in {pid for _, pid, _ in found}
    for worker in {pid for _, pid, _ in found}:
        own = [size for size, pid, _ in sorted(found, key=lambda each: each[2]) if pid == worker]
        assert own == sorted(own, reverse=True) and own[0] >= 4


def begun(size):
    return size, os.getpid(), time.monotonic_ns()


def unsupported(*arguments, **options):
    raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))


@pytest.mark.parametrize("name", ["os.fork", "os.ftruncate", "mmap.mmap", "os.path.sameopenfile", "socket.socketpair", "kuiper.learner.pool.workers.wait",
                                  "torch.serialization._open_zipfile_writer", "tqdm.std.TqdmDefaultWriteLock"])
def test_one_process_computes_if_the_system_or_a_library_lacks_something(name, pooled, monkeypatch):
    (ours, said), plain = pooled, learner(dense(0.2))
    monkeypatch.delattr(name) if name.startswith(("torch", "tqdm")) else monkeypatch.setattr(name, unsupported)
    theta = points(plain.size, 1)[0]
    for batch in range(1, 4):
        assert torch.equal(ours.gradients(theta, NODES, batch)[0], plain.gradients(theta, NODES, batch)[0])
    assert not any("2 processes" in line for line in said)


def test_shared_memory_works_where_pages_cannot_be_given_back(monkeypatch):
    monkeypatch.setattr("mmap.MADV_REMOVE", 12345)  # The kernel refuses it.
    memory = SharedMemory()
    memory.empty((100,), torch.float32)
    assert memory.empty((1 << 20,), torch.float32).fill_(1).sum() == 1 << 20
    memory.close()


def stuck(parent):
    return os.getpid() == parent or threading.Event().wait()


def test_workers_that_wait_for_ever_are_replaced_by_this_process(pooled, monkeypatch):
    monkeypatch.setattr(workers, "STALL_SECONDS", 0.02)
    pool = pooled[0].model.pool
    assert list(pool.map("test", [Task(partial(stuck, os.getpid()))] * 2)) == [True, True] and not pool._workers


@pytest.mark.parametrize("size", [6, 6000])
@pytest.mark.parametrize("shared", [None, {}])
def test_a_tensor_keeps_its_values_strides_and_alignment(size, shared):
    codec, whole = Codec(memory := SharedMemory(), (), ()), torch.randn(4, size)
    for tensor in (whole, whole.T, whole[1:, 3:], whole[0].expand(2, -1), whole[:0], whole[1, 1], whole.bfloat16()[:, 1:], whole > 0):
        copy = codec.loads(codec.dumps(tensor, shared))
        assert torch.equal(copy, tensor) and copy.dtype == tensor.dtype
        assert not tensor.numel() or (copy.stride(), copy.data_ptr() % 64) == (tensor.stride(), tensor.data_ptr() % 64)
    memory.close()


def test_a_block_is_lent_again_only_when_its_last_view_is_gone():
    memory = SharedMemory()
    view = memory.empty((3, 500), torch.float32)[0]
    offset = memory.offset_of(view)
    assert memory.offset_of(other := memory.empty((3, 500), torch.float32)) != offset
    del view
    assert memory.offset_of(memory.empty((1500,), torch.float32)) == offset != memory.offset_of(other)
    memory.close()


def test_workers_get_no_short_call_and_fewer_chances_after_each_loss():
    short, losing, attempts = pace.Pace(), pace.Pace(), []
    short.note_alone(10, pace.SHORTEST_CALL / 2)
    assert not short.is_due(10, False) and short.is_due(30, False) and short.is_due(10, True)
    for _ in range(1000):
        attempts.append(losing.is_due(10, False))
        losing.note_pooled(10, 1.1, 1.0, False) if attempts[-1] else losing.note_alone(10, 1.0)
    assert 0 < sum(attempts[200:]) < sum(attempts[:200]) < 20


@pytest.fixture
def eight_cores(monkeypatch, tmp_path):
    monkeypatch.setattr(cores, "usable_cores", lambda: list(range(8)))
    monkeypatch.setattr(cores, "cpu_limit", lambda: None)
    monkeypatch.setattr(cores, "available_memory", lambda: 1 << 50)
    monkeypatch.setattr(cores, "_cpu_seconds_of_others", lambda workers: 0)
    monkeypatch.setattr(cores, "LOOK_SECONDS", 0)
    monkeypatch.setenv("SLURM_JOB_ID", str(tmp_path))
    for name in ("SLURM_CPUS_PER_TASK", "SLURM_CPUS_ON_NODE", "PBS_JOBID", "PBS_NUM_PPN", "JOB_ID", "NHOSTS", "LSB_MCPU_HOSTS", "LSB_DJOB_NUMPROC"):
        monkeypatch.delenv(name, raising=False)


@pytest.mark.parametrize("threads", [1, 2])
def test_jobs_share_the_cores_and_the_last_ones_take_over(eight_cores, threads):
    jobs = [cores.Cores(threads) for _ in range(8 // threads)]
    while jobs:
        shares = [[job.processes(0) for job in jobs] for _ in range(2)][-1]
        assert shares == [8 // threads // len(jobs)] * len(jobs)
        for held in jobs.pop()._held:
            held.close()
        assert [job.processes(0) for job in jobs] == shares[:-1]  # The next job of a study may be starting.


def test_a_job_that_outlives_its_neighbour_remembers_why_it_was_alone(eight_cores):
    job, neighbour = cores.Cores(1), cores.Cores(7)
    assert job.processes(0) == 1
    for held in neighbour._held:
        held.close()
    assert [job.processes(0) for _ in range(2)] == [1, 8] and "other jobs" in job.limit


@pytest.mark.parametrize(("others", "share"), [([(1, 4)], 4), ([(1,)] * 3, 5), ([(2, 3)], 2), ([(1, 12)], 1)])
def test_a_pool_takes_the_cores_that_jobs_of_a_fixed_size_leave(eight_cores, others, share):
    jobs = [cores.Cores(*each) for each in (*others, (1,))]
    assert jobs[-1].processes(0) == share


def test_a_pool_follows_the_load_of_other_programs(eight_cores, monkeypatch):
    now = used = 0
    monkeypatch.setattr(cores, "time", SimpleNamespace(monotonic=lambda: now))
    monkeypatch.setattr(cores, "_cpu_seconds_of_others", lambda workers: used)
    job = cores.Cores(1)
    for load, share in [(0.3, 8), (4.9, 3), (8, 1), (0, 8)]:
        now, used = now + 2, used + 2 * load
        assert job.processes(0) == share


@pytest.mark.parametrize("variables", [
    {"SLURM_CPUS_PER_TASK": "3", "SLURM_CPUS_ON_NODE": "6"}, {"NCPUS": "3", "PBS_JOBID": "7.a"}, {"PBS_NUM_PPN": "3"}, {"NSLOTS": "3", "JOB_ID": "7", "NCPUS": "5"},
    {"NSLOTS": "6", "NHOSTS": "2", "JOB_ID": "7"}, {"LSB_DJOB_NUMPROC": "3", "NSLOTS": "5"}, {"LSB_DJOB_NUMPROC": "7", "LSB_MCPU_HOSTS": "a 3 b 4 "},
])
def test_an_allocation_limits_the_processes(eight_cores, variables, monkeypatch):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert cores.Cores(1).processes(0) == 3


def test_memory_limits_the_processes(eight_cores, monkeypatch):
    monkeypatch.setattr(cores, "available_memory", lambda: 1000 << 20)
    job = cores.Cores(1)
    assert [job.processes(megabytes << 20) for megabytes in (10, 150, 500)] == [8, 5, 1] and "memory" in job.limit


def fill(size):
    with mmap.mmap(-1, size, mmap.MAP_PRIVATE) as memory:
        np.frombuffer(memory, np.uint8).fill(1)
    return os.getpid()


def test_a_pool_grows_and_shrinks_by_the_peak_that_its_first_workers_reach(monkeypatch):
    monkeypatch.setattr("kuiper.learner.pool.pool.WARM_UP_SECONDS", 0)
    monkeypatch.setattr(pace, "SHORTEST_CALL", 0)
    monkeypatch.setattr(workers, "_MEASURING", float("inf"))
    context, large = TaskContext(learner(dense(0.2)), SGD_, (), set(sys.modules), None), 128 << 20
    pool = Pool(context, lambda peak, _: 2 if peak > large else 4 if peak else 64, False, print)
    for size, count in [(1, 4), (large, 2)]:
        pids = set(pool.map(f"{size} bytes", [Task(partial(fill, size))] * (2 * count + 1)))
        assert len(pids - {os.getpid()}) == len(pool._workers) == count, pool._obstacle
    pool.close()


@pytest.mark.parametrize(("line", "files", "left"), [
    ("0::/job", {"job/memory.max": "max", "job/memory.current": "100"}, 4096),
    ("0::/job", {"job/memory.high": "800", "job/memory.current": "100"}, 700),
    ("0::/job", {"job/memory.max": "800", "job/memory.current": "100", "memory.max": "1000", "memory.current": "900",
                 "memory.stat": "file 90\nshmem 60\ninactive_file 20\nactive_file 10"}, 130),
    ("4:memory:/", {"memory/memory.limit_in_bytes": "1000", "memory/memory.usage_in_bytes": "900",
                    "memory/memory.stat": "inactive_file 2\nactive_file 1\ntotal_inactive_file 20\ntotal_active_file 10"}, 130),
])
def test_the_memory_that_a_cgroup_has_left(line, files, left, tmp_path):
    for name, text in {"self/cgroup": line, "meminfo": "MemAvailable:   4 kB", **files}.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text + "\n")
    assert available_memory(str(tmp_path), str(tmp_path)) == left


@pytest.mark.parametrize(("line", "files", "limit"), [
    ("0::/job", {"job/cpu.max": "max 100000", "cpu.max": "250000 100000"}, 2),
    ("0::/job", {"job/cpu.max": "max 100000"}, None),
    ("3:cpu,cpuacct:/", {"cpu,cpuacct/cpu.cfs_quota_us": "50000", "cpu,cpuacct/cpu.cfs_period_us": "100000"}, 1),
    ("3:cpu:/", {"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000"}, None),
])
def test_the_quota_of_a_cgroup(line, files, limit, tmp_path):
    for name, text in {"self/cgroup": line, **files}.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text + "\n")
    assert cpu_limit(str(tmp_path), str(tmp_path)) == limit
