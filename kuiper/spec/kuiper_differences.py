"""The ways in which a translated job still differs from the same file under Oort or FedScale."""

import os
from collections.abc import Callable, Iterator, Mapping

from kuiper.spec.kuiper_keys import FEDSCALE, GUIDED, KuiperKey
from kuiper.spec.kuiper_recipes import ALBERT, Recipe
from kuiper.spec.kuiper_scripts import ASSUMED, STANDARD

Chosen = Callable[[str], str]


def warnings(recipe: Recipe, scripts: Mapping[str, KuiperKey], chosen: Chosen) -> Iterator[str]:
    """Yield the differences that make the job another experiment."""
    if recipe.names_albert and (why := recipe.why_stand_in()):
        yield f"{ALBERT} is replaced by kuiper's own transformer of that size, with another tokenizer: {why}"
    for name, script in scripts.items():
        if script is ASSUMED:
            yield f"{name} is outside FedScale's own folders; if you have changed that script, the changes do not run"
    if scripts.get("aggregator_entry") is STANDARD and chosen("algorithm") == "fedbuff":
        yield "this job runs FedBuff; FedScale's standard aggregator ignores those keys and runs synchronous rounds"
    if scripts.get("executor_entry") is STANDARD and chosen("local_dp") == "gaussian":
        yield "clients clip their updates and add noise; FedScale's standard executor ignores those keys"


def differences(recipe: Recipe, chosen: Chosen) -> Iterator[str]:
    """Yield each known difference that applies to a job: kuiper's behaviour, then the original's ("there")."""
    yield from _training(recipe, chosen)
    yield from _clients(recipe, chosen)
    yield from _data(recipe, chosen)


def _training(recipe: Recipe, chosen: Chosen) -> Iterator[str]:
    written, fedscale = recipe.written, recipe.dialect is FEDSCALE
    yield "the scripts in exp_path are not run, nor your changes to them; `job_conf.script` runs a program unchanged"
    yield "random draws are kuiper's own, and all rounds train; there the last round does not"
    yield "a client's last incomplete batch is filled from its next pass; there it is dropped"
    is_aggregated = "buffers" not in (*written, *recipe.replaced)
    if not fedscale and is_aggregated and chosen("model") in ("torchvision", "resnet18", "resnet50"):
        yield "BatchNorm statistics are aggregated; there they stay in each worker process"
    if written.get("model_zoo", "torchcv") != "torchcv":
        yield f"the model is torchvision's or kuiper's of that name; there it comes from {written['model_zoo']}"
    if recipe.names_albert and chosen("model") == "pretrained" and not os.path.isfile(recipe.albert_config):
        yield f"ALBERT has its published architecture; there it is read from {recipe.albert_config}, which is not here"
    if not fedscale and "optimizer" in recipe.defaults():
        yield "AdamW is PyTorch's; there it is that of transformers 2.5"
    if recipe.defaults().get("optimizer") in ("adam", "adamw") and written.get("weight_decay", not fedscale):
        yield "all parameters decay; there biases and LayerNorm weights do not"
    if "weight_decay" in written and not (fedscale and written.get("task") == "nlp"):
        yield "weight_decay is applied; there it is ignored, and always 0.0005"
    if chosen("algorithm") == "fedprox":
        there = "pushes the model away from the global one" if fedscale else "follows the optimizer's step"
        yield f"the proximal term is part of the gradient; there it {there}"
    if chosen("algorithm") == "qfedavg" and not {"qfed_q", "algorithm.q"} & {*written, *recipe.replaced}:
        yield "q is 0.1; there it is 1, which `qfed_q: 1` sets"
    if written.get("test_ratio", 1) != 1:
        yield "the whole test set is scored; there only test_ratio of it"


def _clients(recipe: Recipe, chosen: Chosen) -> Iterator[str]:
    fedscale = recipe.dialect is FEDSCALE
    if chosen("selector") in GUIDED:
        there = "its last batch" if fedscale else "a moving average"
        yield f"a client's utility comes from the mean over its first pass; there from {there}"
    if not chosen("devices") and "devices" not in recipe.replaced:
        yield "without a device file all clients have kuiper's default speed, so simulated times are not comparable"
    elif chosen("devices") == "trace" and not fedscale and "devices.variant" not in recipe.written:
        yield "client times follow FedScale's formula; `devices.variant: oort` and `devices.clock_factor` give Oort's"
    if chosen("devices") == "trace" and fedscale and recipe.written.get("clock_factor", 1) != 1:
        yield "clock_factor multiplies all times; there it is ignored"
    if chosen("availability") == "trace" and not fedscale:
        yield "availability is looked up at the simulated time; there, for selection, at the round number"
    if chosen("partition") == "natural" and "partition" not in recipe.written:
        yield "every client takes part; there only those with filter_less (32) to filter_more samples"


def _data(recipe: Recipe, chosen: Chosen) -> Iterator[str]:
    name = recipe.data_set
    if name in ("cifar10", "femnist", "Mnist"):
        yield f"test images are not augmented; there they are {'cropped' if name == 'cifar10' else 'flipped'} at random"
    if name == "Mnist" and recipe.dialect is FEDSCALE:
        yield "images keep their 28 pixels; there they are resized to 32"
    if name == "google_speech":
        yield (
            "time stretch and shift move mel frames and repeat the edge, after noise is added; there they act on the "
            "STFT, with a phase vocoder and silence, before it"
        )
        if recipe.lacks_noise:
            yield "no noise is added, because data_dir has no folder _background_noise_"
    if chosen("dataset") == "user_texts" and "dataset.drop_last" not in recipe.defaults():
        yield "the last incomplete block of each text is padded; there it is dropped"
    if chosen("dataset") == "user_texts":
        yield "the test set has the same tokens masked in every evaluation; there they are drawn anew"
