"""The user's server step and messages, as a part that a federated algorithm calls in each round."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from functools import partial
from numbers import Real
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper._base.score.names import SERVER_NUMBERS
from kuiper.aggregation.rule import Rule
from kuiper.algorithms.non_finite import UPLOAD
from kuiper.algorithms.rejection import rejected_percentages
from kuiper.algorithms.server_audit import ServerAudit
from kuiper.attacks.adversary import Adversary
from kuiper.attacks.uploads import UploadAttack
from kuiper.boundary.calling import stored
from kuiper.errors import JobFailed, SpecError, TooManyByzantine
from kuiper.learner.server_code import Client, ServerCode
from kuiper.learner.user_code.messages import NodeMessages, Tensors
from kuiper.link import Channel, Gathered
from kuiper.link.channel import ATTACHED
from kuiper.tasks.calling import is_number

log = logging.getLogger(__name__)


class OwnServer:
    """Makes the messages of a round, takes the clients' uploads, and applies `server_update`.

    Args:
        rule: the spec's pre-aggregators and aggregator, for `aggregate`.
        tolerated: returns the f for so many clients.
        scores_at_clients: True if scores need what only the process of a client has.

    Attributes:
        has_aggregated: True once the user's function has called `aggregate`.
    """

    def __init__(
        self,
        code: ServerCode,
        messages: NodeMessages,
        adversary: Adversary,
        rule: Rule,
        tolerated: Callable[[int], int],
        audit: ServerAudit,
        scores_at_clients: bool,
    ) -> None:
        self.code, self.scores_at_clients, self.has_aggregated = code, scores_at_clients, False
        self.audit = audit
        self._messages, self._rule, self._tolerated = messages, rule, tolerated
        self._byzantine, self._attack = adversary.byzantine, UploadAttack(adversary, rule)
        self._uploads: dict[int, Tensors] = {}
        self._unrecorded: set[str] = set()

    @property
    def stateful_parts(self) -> dict[str, Any]:
        """The parts that the server's checkpoint holds, by prefix."""
        return {"server_update ": self.code, "upload attack ": self._attack, "audit of server_update ": self.audit}

    def with_message(self, channel: Channel) -> Channel:
        """Return the channel of the requests, with room for the server's message."""
        messages = self._messages
        return replace(channel, attached=messages.message_format.size, attached_per_receiver=messages.per_client)

    def begin(self, step: int, theta: Tensor) -> None:
        """Make the messages from now on for a round that starts from the model theta (d,)."""
        self._step, self._theta, self._last = step, theta, dict[int, np.ndarray]()
        if self.code.message_function is not None:
            self._messages.from_server = self._message

    def messages(self, clients: np.ndarray) -> dict[int, np.ndarray]:
        """Return the bytes of the message for each of some clients, in order of ids."""
        ids = np.sort(clients).tolist()
        made = self.code.messages(self._step, self._theta, ids if self._messages.per_client else ids[:1])
        packed = list(map(self._messages.message_format.pack, made))
        return dict(zip(ids, packed if self._messages.per_client else packed * len(ids), strict=True))

    def _message(self, client: int) -> np.ndarray:
        """Return the bytes of one message. An evaluation asks for the same one several times."""
        client = client if self._messages.per_client else 0
        if client not in self._last:
            self._last = self.messages(np.array([client]))
        return self._last[client]

    def take_uploads(self, step: int, answers: Gathered, checked: bool) -> Gathered:
        """Keep the uploads of a round for `update`, after the attack. Return the answers without them.

        Args:
            checked: True to add the column UPLOAD for `on_nan`.
        """
        if ATTACHED not in answers.columns:
            return answers
        format_, device = self._messages.upload_format, self._messages.device
        uploads = [format_.unpack(packed, device, copy=False) for packed in answers.columns.pop(ATTACHED)]
        self._attack.apply(step, answers.nodes, uploads)
        self._uploads = dict(zip(answers.nodes.tolist(), uploads, strict=True))
        if not checked:
            return answers
        finite = [all(each.isfinite().all() for each in upload.values()) for upload in uploads]
        return replace(answers, columns=answers.columns | {UPLOAD: np.where(finite, 0.0, np.nan)})

    def update(self, step: int, before: Tensor, theta: Tensor, updates: Gathered) -> tuple[Tensor, dict[str, Any]]:
        """Apply `server_update` after the algorithm has moved the model from `before` to theta, both (d,).

        The rows of the updates are overwritten.

        Returns:
            The new model (d,), and the values for the record of the round.
        """
        uploads, self._uploads = self._uploads, {}
        answers = zip(updates.nodes.tolist(), updates.columns["samples"], updates.rows, strict=True)
        clients = [
            Client(node, int(samples), uploads.get(node, {}), self.code.weights(before, row))
            for node, samples, row in answers
        ]
        aggregate = partial(self._aggregate, step, len(clients))
        rehearsal = partial(self.code.rehearse, step, before, clients=clients, aggregate=aggregate)
        self.audit.rehearse(step, before, theta, rehearsal)
        result, recorded = self.call(step, before, theta, clients)
        self.audit.judge(step, before, theta, result, self.code.trained)
        return result, recorded

    def call(self, step: int, before: Tensor, theta: Tensor, clients: list[Client]) -> tuple[Tensor, dict[str, Any]]:
        """Call `server_update`; arguments and result as of `update`."""
        ids = [client.id for client in clients]
        theta, result = self.code.update(step, before, theta, clients, partial(self._aggregate, step, len(ids)))
        names = result.keys() & clients[0].weights.keys() if isinstance(result, Mapping) else ()
        has_weights = any(isinstance(result[name], Tensor) and result[name].numel() > 1 for name in names)
        if has_weights or not isinstance(result, Mapping | None):
            raise JobFailed(
                f"server_update: it returns {'weights' if has_weights else f'a {type(result).__name__}'}",
                "change the model in place, and return nothing or a dict of numbers",
            )
        recorded: dict[str, Any] = {}
        for name, value in (result or {}).items():
            if name == "rejected":
                recorded |= self._rejected(value, ids)
            elif is_number(value):
                recorded[f"{SERVER_NUMBERS}{name}"] = float(value.detach() if isinstance(value, Tensor) else value)
            elif value is not None and name not in self._unrecorded:
                self._unrecorded.add(name)
                log.warning("server_update: %s is not recorded, because it is not one number", name)
        return theta, recorded

    def _rejected(self, value: Any, ids: list[int]) -> dict[str, Any]:
        """Return the rejected ids and, in a job with attackers, the detection rates."""
        listed = value.tolist() if isinstance(value, Tensor | np.ndarray) else value
        listed = list(listed) if isinstance(listed, Iterable) else [None]
        if not all(isinstance(each, Real | Tensor) and not isinstance(each, bool) and each in ids for each in listed):
            raise JobFailed(
                f"server_update: it returns {value!r:.80} as rejected, and the clients of this round are {ids!r:.80}",
                "return a list of `client.id`",
            )
        rejected, honest = sorted(set(map(int, listed))), ~np.isin(ids, self._byzantine)
        return {f"{SERVER_NUMBERS}rejected": rejected, **rejected_percentages(np.isin(ids, rejected), honest)}

    def _aggregate(self, step: int, clients: int, tensors: Iterable[Tensor]) -> Tensor:
        """Return the aggregate of tensors of one shape; in float32 if they are integers."""
        tensors, rule = list(tensors), self._rule.copy()
        if not tensors or not all(isinstance(each, Tensor) and each.shape == tensors[0].shape for each in tensors):
            kinds = {str(list(each.shape)) if isinstance(each, Tensor) else type(each).__name__ for each in tensors}
            raise JobFailed(
                f"server_update: `aggregate` takes tensors of one shape, and got {', '.join(sorted(kinds)) or 'none'}",
                "call it once for each name, with that tensor of each client",
            )
        confs = [*rule.pre_confs, rule.conf]
        if rule.takes or any(conf.get("_only_changes_") for conf in confs):
            raise _unsuitable(rule, "applies only to changes of the whole model")
        if rule.conf.get("_trusts_") and len(tensors) != clients:
            raise _unsuitable(rule, "trusts one client, and needs a tensor from every client to find it")
        rows = torch.stack(tensors).detach().reshape(len(tensors), -1)
        try:
            result = rule(rows if rows.is_floating_point() else rows.float(), self._tolerated(len(rows)), step)
        except TooManyByzantine as error:
            raise TooManyByzantine(
                f"server_update: `aggregate` got {len(rows)} tensors in round {step}, and {error.message}",
                "call it only if enough clients have a value, and keep the previous one otherwise",
            ) from error
        if stored(rule.state):
            raise _unsuitable(rule, "keeps state between calls")
        self.has_aggregated = True
        self.audit.note_aggregate()
        return result.reshape(tensors[0].shape)


def _unsuitable(rule: Rule, reason: str) -> SpecError:
    return SpecError(
        f"aggregator: is {rule}, which {reason}, so server_update cannot use it as `aggregate`",
        "choose another one, such as median, trimmed_mean or krum",
    )
