"""Parameters without a choice apply to the spec's choice, wherever they are written."""

import pytest
import yaml

from kuiper.config.compose import compose
from kuiper.config.load import load

CONF = {"algorithm": "all_reduce", "num_workers": 2, "steps": 1, "dataset": "digits", "model": "mlp", "optimizer": {"adam": {"beta1": 0.5}}}
NESTED = {"lr": 0.003}


@pytest.mark.parametrize("study, options, arguments", [
    ({"methods": {"A": {}, "B": {"optimizer": NESTED}}}, [], []),
    ({"grid": {"optimizer": [{"lr": 1}, NESTED]}}, [], []),
    ({"together": [{"optimizer": [{"lr": 1}, NESTED], "batch_size": [4, 8]}]}, [], []),
    (None, ["optimizer={lr: 0.003}"], []),
    (None, [], ["optimizer={lr:1},{lr:0.003}"]),
], ids=["method", "grid", "together", "option", "sweep"])
def test_the_choice_and_its_other_parameters_stay(study, options, arguments, tmp_path):
    (path := tmp_path / "conf.yml").write_text(yaml.safe_dump({"job_name": "job", "job_conf": CONF, "study": study}))
    spec = load(path, options, simulate=True, arguments=arguments, multirun=True).each()[-1]
    optimizer = compose(spec, True)["conf"]["optimizer"]
    assert [optimizer[key] for key in ("_name_", "lr", "beta1")] == ["adam", 0.003, 0.5]
