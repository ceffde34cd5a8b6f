"""The peak memory of each process of a job, as a sum of parts."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from kuiper._base.roles import WORKER
from kuiper.compat.keys import fixed_pool
from kuiper.config.memory.copies import OWN, Copies, CopyCounter
from kuiper.config.memory.sizes import FLOAT, SMALL_BYTES, Sizes

KERNELS = 95_000_000
"""Resident bytes of LLVM and the aggregation kernels."""
CUDA_CONTEXT = 800_000_000
"""A bare context takes about 560 MB on an H100. The rest is assumed for cuBLAS and cuDNN."""
LOW, LOW_IF_ASSUMED = 0.6, 0.15
"""The low end of an estimate, as a share of it."""
PRIVATE_LIBRARIES = 20_000_000
"""The low end of each further process's libraries: processes share files, and forks also their parent's memory."""
_LIBRARIES = "Python and its libraries"


class Part(NamedTuple):
    """Bytes with one purpose, and the key of job_conf that changes them; "" if there is none."""

    bytes: int
    what: str
    key: str
    remedy: str
    on_gpu: bool = False
    assumed: bool = False


class Peak(NamedTuple):
    """The memory of one process at its peak, with so many `copies` of the model."""

    name: str
    host: str
    device: str
    on_gpu: bool
    copies: float
    parts: Sequence[Part]


def peaks(config: Mapping[str, Any], sizes: Sizes, gpu_hosts: Collection[str] = ()) -> list[Peak]:
    """Return the peak of each process of a resolved job, and of its pool. Unknown sizes count as zero.

    Args:
        gpu_hosts: those on which `device: auto` chooses a GPU.
    """
    conf, counter = config["conf"], CopyCounter(config, sizes.parameters, sizes.private, sizes.node_state)
    found: list[Peak] = []
    pool = fixed_pool(conf) or 0 if counter.simulated else 0
    for process in config["processes"]:
        device, role = process["device"], process["role"]
        on_gpu = device.startswith("cuda") or (device == "auto" and process["host"] in gpu_hosts)
        copies = list(counter.of(role, process["nodes"], on_gpu))
        if pool:
            block = min(counter.inputs, 8) if counter.sums else 0
            copies.append(Copies(2 + block, "memory shared with the pool", "pool", "leave it out"))
        trains, evaluates = counter.simulated or role == WORKER, role != WORKER
        kernels = KERNELS * counter.uses_kernels(trains, evaluates)
        parts = _parts(copies, sizes, on_gpu, kernels, trains, evaluates, _moves_dataset(conf, sizes))
        number = sum(each.number for each in copies)
        messages = _messages(sizes, counter.inputs if evaluates else 1, on_gpu)
        held = () if found else _held_model(config, sizes)
        found.append(Peak(process["name"], process["host"], device, on_gpu, number, [*parts, *messages, *held]))
    for index in range(1, pool + 1):
        copies = [Copies(OWN + 2 + counter.inputs / pool, "the vectors of the pool", "pool", "use a smaller pool")]
        parts = _parts(copies, sizes, False, 0, trains=True, evaluates=False)
        found.append(Peak(f"pool_{index}", found[0].host, "cpu", False, copies[0].number, list(parts)))
    return found


def _moves_dataset(conf: Mapping[str, Any], sizes: Sizes) -> bool:
    """Return True if a process on a GPU keeps the whole dataset there."""
    is_resident = conf["dataset"].get("storage") == "memory" or (sizes.data or 0) <= SMALL_BYTES
    return is_resident and conf.get("sample_device") != "cpu"


def _held_model(config: Mapping[str, Any], sizes: Sizes) -> Iterator[Part]:
    """Yield the copy that rank 0 keeps on the CPU. With `save_model`, a large model is written at once or never."""
    if not (config["conf"].get("save_model") or config["job"].get("cell")):
        remedy = "write `save_model: last`, which writes it at every evaluation instead"
        yield Part(FLOAT * (sizes.parameters or 0), "the model that a stop saves", "save_model", remedy)


def _messages(sizes: Sizes, uploads: int, on_gpu: bool) -> Iterator[Part]:
    """Yield the user's messages as bytes and as tensors, and the server's state with its copy."""
    if travelling := sizes.messages + uploads * sizes.upload:
        remedy = "lower it, or send smaller tensors"
        yield Part(travelling, "your messages and uploads", "algorithm.clients_per_round", remedy)
        yield Part(travelling, "your messages and uploads", "algorithm.clients_per_round", remedy, on_gpu)
    if sizes.server_state:
        yield Part(2 * sizes.server_state, "the server's state", "server_update", "keep less in `state`", on_gpu)


def _parts(
    copies: Iterable[Copies],
    sizes: Sizes,
    on_gpu: bool,
    kernels: int,
    trains: bool,
    evaluates: bool,
    moves_dataset: bool = False,
) -> Iterator[Part]:
    yield Part(sizes.libraries + kernels, _LIBRARIES, "", "start fewer processes per host")
    if on_gpu:
        yield Part(CUDA_CONTEXT, "the CUDA context", "", "start fewer processes per GPU", True)
    data = sizes.data or 0
    remedy = "use fewer samples, `storage: mmap` if the dataset has it, or fewer processes per host"
    yield Part(data, "the dataset", "dataset", remedy)  # it is loaded here first, even if it moves
    if on_gpu and moves_dataset:
        is_large = data > SMALL_BYTES
        remedy = "write `storage: auto` in it, which moves only batches to the GPU" if is_large else "use fewer samples"
        yield Part(data, "the dataset on the GPU", "dataset", remedy, True)
    remedy = "use a smaller model, or set `frozen_dtype: bfloat16` for a pretrained one"
    yield Part(sizes.frozen, "frozen tensors", "model", remedy, on_gpu)
    for each in copies:
        size = round(each.number * FLOAT * (sizes.parameters or 0))
        yield Part(size, each.what, each.key, each.remedy, on_gpu, each.assumed and bool(each.number))
    if trains and not (evaluates and sizes.evaluation > sizes.training):
        remedy = "lower it; `grad_accumulation` keeps the number of samples per step"
        yield Part(sizes.training, "activations", "batch_size", remedy, on_gpu)
    elif evaluates:
        yield Part(sizes.evaluation, "activations", "eval_batch_size", "set a lower one", on_gpu)


def together(processes: Sequence[Peak], on_gpu: bool, low: bool = False) -> int:
    """Return the bytes of some processes in the host's memory or on their GPU, or the low end of that."""
    total = 0.0
    for index, process in enumerate(processes):
        for part in (each for each in process.parts if each.on_gpu == on_gpu):
            if low and index and part.what == _LIBRARIES:
                total += PRIVATE_LIBRARIES
            else:
                total += part.bytes * ((LOW_IF_ASSUMED if part.assumed else LOW) if low else 1)
    return round(total)


def largest_part(processes: Sequence[Peak], on_gpu: bool) -> Part:
    """Return the part that takes the most memory in some processes together."""
    totals: dict[tuple[str, str], Part] = {}
    for part in (each for process in processes for each in process.parts if each.on_gpu == on_gpu):
        before = totals.get((part.what, part.key))
        totals[part.what, part.key] = part._replace(bytes=part.bytes + (before.bytes if before else 0))
    return max(totals.values(), key=lambda part: part.bytes)
