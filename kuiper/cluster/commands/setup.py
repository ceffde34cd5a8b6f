"""Set up the hosts of a spec without starting a job."""

from dataclasses import replace
from typing import TYPE_CHECKING, Any

from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.prepare.code import Lease
from kuiper.cluster.prepare.compose import composed
from kuiper.cluster.prepare.findings import refuse_wrong
from kuiper.cluster.prepare.hosts import Provisioner, host_names
from kuiper.cluster.progress import Progress, silent

if TYPE_CHECKING:
    from kuiper.spec.job import Spec


def setup(spec: Spec, progress: Progress = silent) -> list[dict[str, Any]]:
    """Build the spec's environment on its hosts and spares, unless it says `environment: none`, and copy its data.

    Returns:
        Per host: host, environment (its folder, or None), executable, python and torch (their versions).

    Raises:
        SpecError: the spec is wrong.
        HostError: hosts cannot be reached or set up; names each of them.
    """
    spec = replace(spec, environment=replace(spec.environment, mode=spec.environment.mode or "auto"))
    configs = [config for _, config in composed(spec, spec.mode == "simulate", progress)]
    spec, names = spec.with_spares(), list(dict.fromkeys([*host_names(configs), *spec.spares]))
    with Lease() as lease:
        provisioner = Provisioner(spec, configs, progress, lease)

        def set_up(name: str) -> dict[str, Any]:
            connect(spec.address(name)).reach()
            facts = provisioner.survey(name)
            refuse_wrong(provisioner.findings(name, facts))
            facts = provisioner.provision(name, facts)
            if spec.environment.requirements and "environment" not in facts:
                progress(f"note: {name} uses {facts['executable']}, in which kuiper does not install `requirements`")
            return {"host": name, **{key: facts.get(key) for key in ("environment", "executable", "python", "torch")}}

        return list(provisioner.session.each(set_up, names).values())
