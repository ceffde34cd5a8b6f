"""The remedy for an exception in a function that may have expected its samples on the other device."""

import torch

from kuiper._base.user_code import REMEDY, suggest
from kuiper.learner.user_code import dataset_edits

_BY_DEFAULT = (
    "`batches` are on the GPU and `local_data` is on the CPU; move each batch of your own DataLoader with "
    "`.to(device)`, and if your code expects `batches` on the CPU, as `.numpy()` does, write `sample_device: cpu`"
)
_ON_CPU = "with `sample_device: cpu`, your code has to move each batch to the GPU with `.to(device)`"
_OWN = "the samples of your Dataset are not moved to the GPU; move each batch with `.to(device)`"


def explain_devices(error: Exception, module: torch.nn.Module, samples_on_cpu: bool) -> None:
    """Say where the samples are if the model is on a GPU, and PyTorch raises such errors for wrong devices."""
    if isinstance(error, RuntimeError | TypeError) and any(each.is_cuda for each in module.parameters()):
        remedy = _OWN if dataset_edits.is_watching() else _ON_CPU if samples_on_cpu else _BY_DEFAULT
        suggest(error, f"{remedy}; otherwise, {REMEDY}")
