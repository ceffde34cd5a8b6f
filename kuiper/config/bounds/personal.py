"""Checks of personalised jobs, and of scores on the held-out samples of clients."""

from typing import Any

from kuiper._base.score.names import client_mean
from kuiper.config.scoring import needing_one_model, requires_client_mean
from kuiper.config.sizes import may_go_by_client
from kuiper.spec.job import Spec
from kuiper.spec.problems import Report


def client_test(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that `client_test` and `client_holdout` give each client exactly one set to be scored on."""
    chosen, fraction = conf["client_test"], conf["client_holdout"]
    if chosen == "pooled" and not fraction:
        message = "is 0, and with `client_test: pooled` that leaves no sample to test on"
        report("client_holdout", message, "write `client_holdout: 0.25`, as PFLlib does", "client_holdout=0.25")
    if chosen == "matched" and fraction:
        message = f"is {fraction:g}, and `client_test: matched` scores clients on test samples instead"
        report("client_holdout", message, "remove one of the two", "client_holdout=0")


def held_out(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that clients can have samples that they do not train on. Only the data tells if natural clients do."""
    has_samples = conf["client_holdout"] or conf["client_test"] or may_go_by_client(conf)
    if requires_client_mean(conf) and not has_samples:
        method = "fine-tuning" if conf["fine_tune_steps"] else client_mean(conf) or conf["algorithm"]["_name_"]
        method = "personal_model" if conf["personal_model"] else method
        remedy = (
            "write `client_holdout: 0.25` to hold out a quarter of each client's samples, or `client_test: matched`"
        )
        message = f"is 0, and {method} is scored on samples of each client that the client does not train on"
        report("client_holdout", message, remedy, "client_holdout=0.25")
    if requires_client_mean(conf) and conf["allow_different_data"]:
        message = "is true, and all processes must agree on the samples that clients hold out"
        report("allow_different_data", message, "give every process the same dataset")
    if conf["fine_tune_lr"] is not None and not conf["fine_tune_steps"]:
        report("fine_tune_lr", "is set, and fine_tune_steps is 0", "write `fine_tune_steps: 20`, or leave it out")
    if conf["fine_tune_lr"] is not None and (conf.get("optimizer") or {}).get("lr") == 0:
        report("fine_tune_lr", "is applied as a multiple of optimizer.lr, which is 0", "give a positive optimizer.lr")


def own_models(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check the settings that depend on clients with models of their own."""
    algorithm = conf["algorithm"]
    name, personal = algorithm["_name_"], algorithm.get("_personal_")
    if personal == "statistics" and conf["buffers"] == "reestimate":
        message = f"is reestimate, and the clients of {name} keep their own running statistics"
        remedy = "write `buffers: aggregate`; BatchNorm's statistics still stay on the clients"
        report("buffers", message, remedy, "buffers=aggregate")
    if personal or ("client_models" in conf["scores"] and algorithm["_target_"].startswith("kuiper.")):
        for key, said in needing_one_model(conf).items():
            report(key, f"{said}, and the server of {name} does not have the clients' models", "leave it out")
