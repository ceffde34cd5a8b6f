"""The device of a process, of those that its host has."""

import os
from collections.abc import Mapping, Sequence
from typing import Any

import torch

from kuiper.agent.cards import NO_CARD, has_kernels, visible
from kuiper.agent.protocol import GPU
from kuiper.agent.survey import has_driver, nvidia_driver
from kuiper.errors import SpecError
from kuiper.identity.gpus import MASK, claim_least_used, competitors, preferred_gpu

VARIABLES = ("CUDA_DEVICE_ORDER", "NVIDIA_TF32_OVERRIDE", "CUBLAS_WORKSPACE_CONFIG")
_SLURM_GPUS = ("SLURM_JOB_GPUS", "SLURM_STEP_GPUS", "SLURM_GPUS_ON_NODE")


def device_of(processes: Sequence[Mapping[str, Any]], rank: int) -> str:
    """Choose the device of one process, "cpu" or "cuda", and make its GPU torch's current one.

    If the host's queue has chosen a card, or with "cuda:i", the process hides all other GPUs, so nothing may have used
    CUDA before. Otherwise "cuda", and "auto" where torch finds a GPU, take the one that the fewest processes use.

    Args:
        processes: of the job by rank, each with `host` and `device`.

    Raises:
        SpecError: the process should have a GPU, and torch finds none that it can use.
    """
    host, wanted = processes[rank]["host"], processes[rank]["device"]
    if GPU in os.environ:
        os.environ[MASK] = os.environ.pop(GPU)
    elif wanted.startswith("cuda:"):
        os.environ[MASK] = _named_gpu(int(wanted.removeprefix("cuda:")), host)
    if found := wanted != "cpu" and torch.cuda.is_available():
        torch.cuda.set_device(0 if wanted.startswith("cuda:") else _free_gpu(processes, rank))
    if wanted == "cpu" or (wanted == "auto" and (not found or _obstacle())):
        return "cpu"
    if obstacle := _obstacle():
        raise SpecError(
            f"is {wanted}, and on {host} {obstacle[0]}", f"{obstacle[1]}, or write `device: auto`", key="device"
        )
    if not found:
        raise SpecError(
            f"is {wanted}, and torch {torch.__version__} finds no GPU on {host}",
            "write `device: auto` or `cpu`, or install a CUDA build of torch there",
            key="device",
        )
    return "cuda"


def _obstacle() -> tuple[str, str] | None:
    """Return why this process cannot use a GPU although the host has one, and the remedy."""
    if os.environ.get(MASK) == NO_CARD:
        cause = "the compute mode of the GPUs, exclusive or prohibited, leaves none for this process"
        return cause, "start one process per GPU, or reset the mode with `nvidia-smi -c 0`"
    if (built := torch.cuda.get_arch_list()) and torch.cuda.is_available():
        capability = float(_capability())
        if not has_kernels(built, capability):
            cause = f"torch {torch.__version__} has no kernels for compute capability {capability}"
            return cause, "install a build that has them, such as cu126 of torch 2.14 or older for a V100"
    return None


def _capability() -> str:
    return ".".join(map(str, torch.cuda.get_device_capability()))


def fallback_warning() -> str:
    """Return why torch finds no GPU, with the remedy; "" if there is no sign that this host has one."""
    if not (has_driver() or nvidia_driver() or any(os.environ.get(name) for name in _SLURM_GPUS)):
        return ""
    mask = os.environ.get(MASK)
    remedy = "install a CUDA build of torch that fits the driver (`make install`, or `environment.torch` in the spec)"
    if obstacle := _obstacle():
        cause, remedy = obstacle
    elif torch.version.cuda is None:
        cause = f"torch {torch.__version__} is built without CUDA"
    elif mask is not None and not visible(mask):
        cause, remedy = f"{MASK}={mask} hides all GPUs", "correct that variable or ask the scheduler for a GPU"
    else:
        cause = f"torch {torch.__version__} for CUDA {torch.version.cuda} finds no GPU"
        try:
            torch.cuda.init()  # raises what `is_available` gives as a warning, and only once
        except (RuntimeError, AssertionError) as error:
            cause += f" ({str(error).partition('. ')[0].splitlines()[0]})"
        remedy = f"check `nvidia-smi`, then update the driver or {remedy}"
    return f"device: auto fell back to the CPU: {cause}; {remedy}, or write `device: cpu`"


def _named_gpu(index: int, host: str) -> str:
    """Return the entry of the mask that an index of the spec stands for."""
    mask = os.environ.get(MASK)
    if mask is None:
        return str(index)
    gpus = visible(mask)
    if index >= len(gpus):
        raise SpecError(
            f"there is no GPU {index} on {host}: {MASK}={mask} leaves {len(gpus)}",
            f"correct worker_ips or ps_ip: indices count from 0 within {MASK}",
            key="device",
        )
    return gpus[index]


def _free_gpu(processes: Sequence[Mapping[str, Any]], rank: int) -> int:
    """Return the index of the least used GPU."""
    count = torch.cuda.device_count()
    turn = preferred_gpu(processes, rank, count)
    if count == 1 or (rank == 0 and len(competitors(processes, rank)) > count):  # it must not displace a worker
        return turn
    gpus = visible(os.environ.get(MASK, ""))[:count]
    return claim_least_used(gpus if len(gpus) == count else [str(index) for index in range(count)], turn)


def configure_kernels(tf32: bool | None, cudnn_benchmark: bool, deterministic: bool) -> None:
    """Apply the keys of job_conf with these names. Their defaults leave torch's settings as they are."""
    if tf32 is not None:
        torch.backends.cuda.matmul.allow_tf32 = torch.backends.cudnn.allow_tf32 = tf32
    if cudnn_benchmark:
        torch.backends.cudnn.benchmark = True
    if deterministic:
        os.environ.setdefault("CUBLAS_WORKSPACE_CONFIG", ":4096:8")  # older versions of torch refuse cuBLAS without it
        torch.backends.cudnn.deterministic = True
        torch.use_deterministic_algorithms(True)


def gpu_settings() -> dict[str, Any]:
    """Return the current GPU's index among the visible ones, library versions, and the settings that change results."""
    cudnn, matmul = torch.backends.cudnn, torch.backends.cuda.matmul
    return {
        "index": torch.cuda.current_device(),
        "capability": _capability(),
        "cuda": torch.version.cuda,
        "cudnn": _cudnn_version(),
        "cudnn_enabled": cudnn.enabled,
        "cudnn_benchmark": cudnn.benchmark,
        "cudnn_deterministic": cudnn.deterministic,
        "cudnn_conv_tf32": _cudnn_uses_tf32("conv"),
        "cudnn_rnn_tf32": _cudnn_uses_tf32("rnn"),
        "matmul_bf16_reduction": matmul.allow_bf16_reduced_precision_reduction,
        "deterministic_algorithms": torch.are_deterministic_algorithms_enabled(),
        "variables": {name: os.environ.get(name) for name in VARIABLES},
    }


def _cudnn_version() -> int | None:
    try:
        return torch.backends.cudnn.version()
    except RuntimeError:  # the library does not match torch, which only matters to a model that uses it
        return None


def _cudnn_uses_tf32(operator: str) -> bool:
    """Read the setting of one operator where torch has that: `allow_tf32` raises once operators differ."""
    precision = getattr(getattr(torch.backends.cudnn, operator, None), "fp32_precision", None)
    return bool(torch.backends.cudnn.allow_tf32 if precision is None else precision == "tf32")


def name_of(device: str) -> str:
    """Return the device as shown to a reader: "cpu", or "cuda" with the name of the GPU."""
    return device if device == "cpu" else f"{device}: {torch.cuda.get_device_name()}"
