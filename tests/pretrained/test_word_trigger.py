"""A word trigger gives the tokens that the model's tokenizer gives for the text with the words before it."""

import numpy as np
import pytest
import torch

from kuiper.attacks.triggers import word_trigger
from tests.pretrained.jobs import ROWS, builder, text_table, write_spec
from tests.support.jobs import events
from tests.support.simulating import simulate


@pytest.mark.parametrize(("name", "length", "pair"), [("bert", 12, None), ("bert", 7, None), ("gpt2", 12, None),
                                                      ("gpt2", 5, None), ("bert", 14, "other")])
@pytest.mark.parametrize("count", [1, 4, 6])
def test_tokens_are_those_of_the_changed_text(hf, models, tmp_path, name, length, pair, count):
    dataset = text_table(tmp_path, length=length, text_pair=pair)
    made = builder(tmp_path, dataset=dataset, model={"pretrained": {"name": str(models / name)}})
    data = made.dataset()
    triggered = word_trigger("five a", data)(data.test.take(np.arange(6))[0], count)
    texts = [("five a " if index < count else "") + row["text"] for index, row in enumerate(ROWS[:6])]
    expected = made.settings.preprocessor.tokenizer(texts, pair and [row[pair] for row in ROWS[:6]], padding=True, truncation=True,
                                           max_length=length, return_attention_mask=True, return_tensors="pt")
    torch.testing.assert_close(triggered, dict(expected), rtol=0, atol=0)


def test_adapters_learn_a_word_trigger(models, peft, tmp_path):
    model = {"pretrained": {"name": str(models / "bert"), "pooling": "mean", "lora": {"r": 4, "targets": ["query", "value"]}}}
    job = {"dataset": text_table(tmp_path), "model": model, "optimizer": {"adam": {"lr": 0.03}}, "steps": 60,
           "batch_size": 8, "num_byzantine": 1}
    clean, attacked = (
        events(simulate(spec=write_spec(tmp_path, **job, attack={"backdoor": {"words": "a", "fraction": fraction}})), "evaluation")[-1]
        for fraction in (0, 0.5))
    assert attacked["top_1"] > 90 and attacked["attack_success_rate"] > 90 and clean["attack_success_rate"] < 50
