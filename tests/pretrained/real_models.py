"""Models and datasets of other libraries, as a user's file would build them. All weights are random."""

import lightning as L
import torch
import torchmetrics
import transformers
from tokenizers import Tokenizer, models
from torch import nn
from torch.nn import functional as F
from torch.utils.data import TensorDataset
from torchvision.models.detection import FCOS
from torchvision.models.detection.anchor_utils import AnchorGenerator
from torchvision.models.detection.fcos import FCOSHead

WORDS = 20


def tokenizer():
    words = Tokenizer(models.WordLevel({str(number): number for number in range(WORDS)}, "1"))
    return transformers.PreTrainedTokenizerFast(tokenizer_object=words, pad_token="0")


def sentences(count, seed):
    generator = torch.Generator().manual_seed(seed)
    return [torch.randint(2, WORDS, (4 + number % 5,), generator=generator).tolist() for number in range(count)]


def gpt2():
    config = transformers.GPT2Config(vocab_size=WORDS, n_positions=8, n_embd=16, n_layer=1, n_head=2, bos_token_id=1, eos_token_id=1)
    return transformers.GPT2LMHeadModel(config)


def texts():
    rows = [{"input_ids": ids, "attention_mask": [1] * len(ids)} for ids in sentences(44, 0)]
    collator = transformers.DataCollatorForLanguageModeling(tokenizer(), mlm=False)
    return {"train": rows[:32], "test": rows[32:], "collate_fn": collator}


def t5():
    config = transformers.T5Config(vocab_size=WORDS, d_model=16, d_kv=8, d_ff=32, num_layers=1, num_heads=2, decoder_start_token_id=0)
    return transformers.T5ForConditionalGeneration(config)


def translations(copy=False):
    rows = [{"input_ids": ids, "attention_mask": [1] * len(ids), "labels": ids if copy else ids[:0:-1]} for ids in sentences(44, 0)]
    return {"train": rows[:32], "test": rows[32:], "collate_fn": transformers.DataCollatorForSeq2Seq(tokenizer())}


class NanoGPT(nn.Embedding):
    """nanoGPT's interface: (logits, loss), targets of -1 are ignored, and without targets only the last position is predicted."""

    def __init__(self):
        super().__init__(WORDS, WORDS)

    def forward(self, idx, targets=None):
        logits = super().forward(idx)
        if targets is None:
            return logits[:, -1:], None
        return logits, F.cross_entropy(logits.flatten(0, 1), targets.flatten(), ignore_index=-1)


def padded():
    ids = nn.utils.rnn.pad_sequence(list(map(torch.tensor, sentences(12, 0))), batch_first=True, padding_value=-1)
    samples = TensorDataset(ids[:, :-1].clamp(min=0), ids[:, 1:])
    return {"train": samples, "test": samples}


def detector():
    backbone = nn.Sequential(nn.Conv2d(3, 32, 4, stride=4), nn.BatchNorm2d(32), nn.ReLU())
    backbone.out_channels = 32
    return FCOS(backbone, 3, min_size=32, max_size=32, anchor_generator=AnchorGenerator(((4,),), ((1.0,),)), head=FCOSHead(32, 1, 3, 1))


def scenes():
    """Images of different sizes, each with one to three boxes."""
    generator, samples = torch.Generator().manual_seed(0), []
    for number in range(20):
        corners = 10 * torch.rand(1 + number % 3, 2, generator=generator)
        target = {"boxes": torch.cat([corners, corners + 12], 1), "labels": torch.randint(3, (len(corners),), generator=generator),
                  "image_id": number}
        samples.append((torch.rand(3, 24 + number % 4, 32, generator=generator), target))
    return {"train": samples[:16], "test": samples[16:], "collate_fn": lambda batch: tuple(zip(*batch))}


def points():
    x = torch.randn(24, 6, generator=torch.Generator().manual_seed(0))
    y = x[:, :3].argmax(1)
    return {"train": TensorDataset(x[:8], y[:8]), "test": TensorDataset(x[8:], y[8:])}


class Lit(L.LightningModule):
    def __init__(self, interval, logged_as="val_loss"):
        super().__init__()
        self.save_hyperparameters()
        self.layers = nn.Sequential(nn.Linear(6, 8), nn.Tanh(), nn.Linear(8, 3))
        self.accuracy = torchmetrics.Accuracy("multiclass", num_classes=3)

    def training_step(self, batch, batch_idx):
        x, y = batch
        logits = self.layers(x)
        loss = F.cross_entropy(logits, y, label_smoothing=0.2)
        self.log("train_loss", loss, prog_bar=True)
        self.accuracy(logits, y)
        self.log_dict({"train_size": logits.norm(), "train_accuracy": self.accuracy}, on_step=True)
        return loss

    def validation_step(self, batch, batch_idx):
        x, y = batch
        self.log("l2_loss", self.layers[0].weight.norm())
        self.log(self.hparams.logged_as, F.cross_entropy(self.layers(x), y))

    def configure_optimizers(self):
        optimizer = torch.optim.AdamW(self.parameters(), 0.05)
        return [optimizer], [{"scheduler": torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.5), "interval": self.hparams.interval}]
