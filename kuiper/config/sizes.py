"""Numbers of samples and shapes that are known before anything is loaded, and what they must satisfy."""

import math
import re
from collections.abc import Mapping
from typing import Any

from kuiper import registry
from kuiper.config import inline
from kuiper.spec.job import Spec
from kuiper.spec.problems import Report

Conf = Mapping[str, Any]
ANY_SHAPE = "choose model mlp or softmax, which take any shape"


def declared(group: str, choice: Conf, key: str) -> Any:
    """Return metadata of a built-in choice that resolved configurations leave out; None for the user's own choice."""
    known = registry.table(group).get(choice.get("_name_", ""), {})
    return known.get(key) if known.get("_target_") == choice.get("_target_") else None


def samples(dataset: Conf) -> int | None:
    """Training samples of a resolved dataset; None where only loading it tells."""
    terms = dataset.get("_samples_")
    return None if terms is None else sum(factor * dataset.get(name, 1) for name, factor in terms.items())


def shape(dataset: Conf) -> tuple[int, ...] | None:
    """The shape of its samples; None where only loading it tells."""
    sides = dataset.get("_shape_")
    return None if sides is None else tuple(dataset.get(side, side) for side in sides)


def has_client_datasets(conf: Mapping[str, Any]) -> bool:
    """Return True if the clients of a resolved job load their own data. A user's group may have the key's name."""
    return isinstance(given := conf.get("client_dataset"), Mapping) and bool(given.get("_inline_"))


def may_go_by_client(conf: Mapping[str, Any]) -> bool:
    """Return True if a resolved job's partition gives each node one client of the data, or may do so."""
    return bool(conf["partition"].get("_by_client_") or conf["partition"].get("_as_given_"))


def has_batch_norm(model: Conf) -> bool | None:
    """Return True if a resolved model has BatchNorm; None where only building it tells."""
    if (setting := model.get("_batch_norm_")) is not None:
        return all(model[name] == value for name, value in setting.items())
    is_small = re.match(r"kuiper\.models\.(?!torchvision|pretrained)", model["_target_"]) and not model.get("_inline_")
    return False if is_small else None


def held_out(conf: Conf, total: int) -> int:
    """Return the size of the validation set, out of `total` training samples."""
    return round(conf["validation"] * total)


def smallest_shard(conf: Conf) -> int | None:
    """Samples of the node that has fewest; None where that is drawn, or only loading the dataset tells."""
    total, partition = samples(conf["dataset"]), conf["partition"]
    if total is None or not partition.get("_even_"):
        return None
    shards = partition.get(partition.get("_per_node_"), 1)
    return (total - held_out(conf, total)) // (conf["num_workers"] * shards) * shards


def validation(conf: Conf, spec: Spec, simulate: bool, report: Report) -> None:
    """Both the validation set and what is left of the training set have a sample."""
    total, fraction = samples(conf["dataset"]), conf["validation"]
    if not fraction or total is None or 0 < held_out(conf, total) < total:
        return
    least = math.ceil(100 / total) / 100
    report(
        "validation",
        f"is {fraction:g}, and of the {total} training samples of {conf['dataset']['_name_']} that "
        f"holds out {held_out(conf, total)}, which leaves a set empty",
        f"write 0 for none, or a part from {least:g} to {1 - least:g}" if total > 1 else "write 0",
    )


def nodes(conf: Conf, spec: Spec, simulate: bool, report: Report) -> None:
    """Every node has a sample, or as many as the partition asks for."""
    total, partition, n = samples(conf["dataset"]), conf["partition"], conf["num_workers"]
    if total is None or has_client_datasets(conf):
        return
    left = total - held_out(conf, total)
    parameter = partition.get("_per_node_")
    each = partition.get(parameter, 1)
    if n * each <= left or left < 1:
        return
    has = f"{conf['dataset']['_name_']} has {total} training samples"
    if left < total:
        has += f", {left} without validation"
    if n > left:
        report("num_workers", f"is {n}, and {has}: not one for each node", f"write at most {left}, or choose more data")
    else:
        report(
            f"partition.{parameter}",
            f"is {each}, and {n} nodes with so many each need {n * each} samples; {has}",
            f"write at most {left // n}, or fewer num_workers",
        )


def inputs(conf: Conf, spec: Spec, simulate: bool, report: Report) -> None:
    """The model takes numbers, or tokens, as the dataset has them, and predicts as often as the task asks."""
    if conf["model"].get("_inline_") or conf["model"].get("_inputs_") == "raw":  # only building it tells
        return
    takes, has = conf["model"].get("_inputs_", "numbers"), conf["dataset"].get("_inputs_")
    if conf["dataset"].get("_follows_task_"):
        has = has or ("tokens" if conf["dataset"].get("text") else None)
    per_token = conf["task"]["_targets_"] == "tokens"
    fits = [
        name
        for name, one in registry.table("model").items()
        if one.get("_inputs_", "numbers") == (has or takes) and one.get("_per_token_", per_token) == per_token
    ]
    if has not in (None, takes):
        report(
            "model",
            f"is {conf['model']['_name_']}, which takes {takes}, and {conf['dataset']['_name_']} has {has}",
            f"choose one of {', '.join(fits)}; the yaml of a model of your own says `_inputs_: {has}`",
        )
    elif conf["model"].get("_per_token_", per_token) != per_token:
        made, asked = ("text", "token") if per_token else ("token", "text")
        report(
            "model",
            f"is {conf['model']['_name_']}, which predicts once a {made}, and task {conf['task']['_name_']} "
            f"has targets for each {asked}",
            f"choose {' or '.join(fits)}",
        )


def images(conf: Conf, spec: Spec, simulate: bool, report: Report) -> None:
    """The model can take samples of this shape."""
    asked, sides, name = conf["model"].get("_image_"), shape(conf["dataset"]), conf["model"]["_name_"]
    if asked is None or sides is None:
        return
    given = f"the samples of {conf['dataset']['_name_']} have shape {list(sides)}"
    if len(sides) != 3:
        report("model", f"is {name}, which needs images (channels, height, width), and {given}", ANY_SHAPE)
        return
    smallest, channels = asked.get("smallest", 1), asked.get("channels")
    if min(sides[1:]) < smallest:
        report(
            "model",
            f"is {name}, which needs images of at least {smallest} x {smallest} pixels, and {given}",
            f"{ANY_SHAPE}, or a dataset with larger images",
        )
    if channels and sides[0] not in channels:
        report(
            "model",
            f"is {name}, which needs images of {' or '.join(map(str, channels))} channels, and {given}",
            ANY_SHAPE,
        )


def batch_norm(conf: Conf, spec: Spec, simulate: bool, report: Report) -> None:
    """BatchNorm sees more than one sample."""
    model, shard = conf["model"], smallest_shard(conf)
    setting = model.get("_batch_norm_")
    if setting is None or any(model[name] != value for name, value in setting.items()):
        return
    remedy = "".join(f", or {name} other than {value}" for name, value in setting.items())
    if conf["batch_size"] == 1:
        report(
            "batch_size",
            f"is 1, and {model['_name_']} has BatchNorm, which needs several samples",
            f"write at least 2{remedy}",
        )
    elif shard == 1:
        report(
            "num_workers",
            f"is {conf['num_workers']}, which leaves nodes with one sample, and "
            f"{model['_name_']} has BatchNorm, which needs several",
            f"use fewer workers{remedy}",
        )


def engine(conf: Conf, spec: Spec, simulate: bool, report: Report) -> None:
    """One call for many nodes cannot key what each of them draws."""
    if conf["engine"] == "batched" and conf["grad_accumulation"] > 1:
        report("engine", "is batched, which cannot split a batch for grad_accumulation", "write `engine: sequential`")
    drawing = [name for name in conf["model"].get("_draws_") or () if conf["model"][name]]
    if conf["engine"] == "batched" and drawing:
        report(
            "engine",
            f"is batched, which cannot compute a model that draws: {conf['model']['_name_']} has "
            f"{drawing[0]} {conf['model'][drawing[0]]:g}",
            f"write `engine: sequential`, or `{drawing[0]}: 0`",
        )


def task(conf: Conf, spec: Spec, simulate: bool, report: Report) -> None:
    """The dataset, the partition and the attack have the targets that the task learns."""
    name, targets, dataset = conf["task"]["_name_"], conf["task"]["_targets_"], conf["dataset"]
    own = dataset.get("_task_", name if dataset.get("_inline_") or dataset.get("_follows_task_") else "classification")
    found = registry.table("task").get(own, {}).get("_targets_", targets)
    if targets == "any":
        targets = found
    if found != targets:
        report(
            "task",
            f"is {name}, which learns {targets}, and {dataset['_name_']} has {found}",
            f"leave it out for `task: {own}`, or choose another dataset",
        )
        return
    needed = conf["partition"].get("_targets_", targets)
    if targets not in (needed, "any"):
        report(
            "partition",
            f"is {conf['partition']['_name_']}, which goes by {needed}, and task {name} has {targets}",
            "choose iid or zipf",
        )
    changed = registry.acts_on(conf["attack"])
    if changed in ("labels", "samples") and targets not in ("classes", "any"):
        report(
            "attack",
            f"is {conf['attack']['_name_']}, which changes classes, and task {name} has {targets}",
            "choose an attack on rows, such as sign_flip",
        )


def task_loss(conf: Conf, spec: Spec, simulate: bool, report: Report) -> None:
    """The task has the loss."""
    has = conf["task"]["_losses_"]
    if isinstance(conf["loss"], Mapping):  # an inline target
        return
    if not has and not inline.has_no_task(conf):
        message = f"names no _target_, and task {conf['task']['_name_']} has no loss of its own"
        report("loss", message, "name one, for example `loss: {_target_: torch.nn.L1Loss}`")
    elif has and conf["loss"] not in (None, *has):
        message = f"is {conf['loss']}, and task {conf['task']['_name_']} has {', '.join(has)}"
        report("loss", message, f"write `loss: {has[0]}`, or leave it out")


def loss(conf: Conf, spec: Spec, simulate: bool, report: Report) -> None:
    """The loss suits what the model puts out."""
    suits = conf["model"].get("_losses_")
    if suits and isinstance(conf["loss"], Mapping) and conf["loss"]["_target_"].endswith((".NLLLoss", ".nll_loss")):
        message = f"takes log-probabilities, and {conf['model']['_name_']} puts out logits"
        report("loss", message, "name torch.nn.CrossEntropyLoss, which is the same for logits")
    if suits and conf["loss"] not in (None, *suits) and conf["loss"] in conf["task"]["_losses_"]:
        report(
            "loss",
            f"is {conf['loss']}, and {conf['model']['_name_']} puts out logits, for {', '.join(suits)}",
            f"write `loss: {suits[0]}`" + (", which is the same for logits" if conf["loss"] == "nll" else ""),
        )
