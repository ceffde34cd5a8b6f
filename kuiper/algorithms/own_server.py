"""The user's server step and messages, as a part that a federated algorithm calls in each round."""

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import cache, partial
from itertools import cycle
from numbers import Real
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper._base.roles import ATTACK_COUNTS, MISSED_UPLOADS, WORKER
from kuiper._base.score.names import SERVER_NUMBERS
from kuiper._base.score.undefined import warn_once
from kuiper._base.tensors import same_values
from kuiper.aggregation.rule import Rule
from kuiper.algorithms.non_finite import UPLOAD
from kuiper.algorithms.rejection import rejected_percentages
from kuiper.algorithms.sent_weights import SentWeights
from kuiper.algorithms.server_audit import ServerAudit
from kuiper.attacks.adversary import Adversary
from kuiper.attacks.uploads import UploadAttack, is_finite
from kuiper.boundary.calling import stored
from kuiper.boundary.client_weights import ClientWeights
from kuiper.boundary.messages import MAX_BYTES
from kuiper.errors import JobFailed, SpecError, TooManyByzantine
from kuiper.learner.server_code import Client, ServerCode
from kuiper.learner.user_code.messages import NodeMessages, packed_message
from kuiper.learner.user_code.results import read_result
from kuiper.link import Channel, Gathered, Link
from kuiper.link.answer_sizes import AnswerSizes


class OwnServer:
    """Makes the messages of a round, takes the clients' uploads, and applies `server_update`.

    Args:
        rule: the spec's pre-aggregators and aggregator, for `aggregate`.
        tolerated: returns the f for so many clients.
        scales_weights: True if the attack boosts the change of the weights.
        optimizer_has_state: tells that of the server's optimizer.
        sent: the layout of the attachments of a request.
        primary: the name of the primary metric if `server_update` returns it, or "".

    Attributes:
        sizes: of the uploads, for the virtual clock.
        first_bytes: of the first message and the trial call's upload together, for a selector that expects times.
        scores: that primary metric after the last round, by name.
    """

    def __init__(
        self,
        code: ServerCode,
        messages: NodeMessages,
        adversary: Adversary,
        rule: Rule,
        tolerated: Callable[[int], int],
        audit: ServerAudit,
        scales_weights: bool,
        optimizer_has_state: Callable[[], bool],
        sent: SentWeights,
        primary: str,
    ) -> None:
        self.sent, self.scores = sent, {primary: math.nan} if primary else {}
        self._sends = bool(code.message_function and "send" in code.message_function.takes)
        self._starts: dict[int, Tensor] = {}
        self.code, self.audit = code, audit
        self.sizes = AnswerSizes(8 + messages.trial_upload if messages.trial_upload else 0)
        self._messages, self._rule, self._tolerated = messages, rule, tolerated
        self._byzantine, self._attack = adversary.byzantine, UploadAttack(adversary, rule)
        self._scales_weights, self._optimizer_has_state = scales_weights, cache(optimizer_has_state)
        self.first_bytes = sum(self._typical_bytes())
        self._uploads: dict[int, dict[Any, Any]] = {}
        self._from_reports: dict[str, Any] = {}

    @property
    def stateful_parts(self) -> dict[str, Any]:
        """The parts that the server's checkpoint holds, by prefix."""
        others = filter(None, (self.code.message_function, self.code.select_function))
        return {
            "server_update ": self.code,
            **{f"{function.key} ": function for function in others},
            "upload attack ": self._attack,
            "sizes of uploads ": self.sizes,
            "audit of server_update ": self.audit,
        }

    def with_message(self, channel: Channel) -> Channel:
        """Return a channel from the server, which carries its message if it has one."""
        if self.code.message_function is None:
            return channel
        per_receiver = self._messages.per_client and channel.shared
        limit = self.sent.nbytes + MAX_BYTES
        return replace(channel, attached=limit, check_attached=self.sent.check, attached_per_receiver=per_receiver)

    def _typical_bytes(self) -> tuple[int, int]:
        """Return the bytes of the current message for client 0, and of its upload as the virtual clock assumes it."""
        from_server = self._messages.from_server
        message = len(from_server(0)) if from_server else 0
        return self.sent.nbytes + message, max(0, int(self.sizes.of(np.zeros(1, np.int64))[0]))

    def begin(self, step: int, theta: Tensor) -> None:
        """Make the messages from now on for a round that starts from the model theta (d,)."""
        self._step, self._theta, self._last = step, theta, dict[int, np.ndarray]()
        self._messages.is_first, self._starts = step == 1, {}
        if self.code.message_function is not None:
            self._messages.from_server = self._message

    def request(self, row: Tensor, clients: np.ndarray) -> tuple[Tensor, dict[int, np.ndarray]]:
        """Return the row that the clients of a round share, and the attachment of each.

        Args:
            row: the algorithm's own, which begins with the global weights.
        """
        attached, weights = self._attachments(clients, is_extra=False)
        if not self._sends:
            return row, attached
        start, rest = row.tensor_split([len(weights)])
        if row is not self._theta and not same_values(start, self._theta):
            message = "takes `send`, and the algorithm's `message` does not begin with the global weights"
            raise SpecError(message, "change the weights in only one of the two", key="server_message")
        if self.sent.size:
            self._starts = {client: self.sent.weights(each) for client, each in attached.items()}
            return rest, attached
        self._starts = dict.fromkeys(attached, weights)
        return torch.cat([weights, rest]) if len(rest) else weights, attached

    def later_request(self, exchange: int, clients: np.ndarray) -> dict[int, np.ndarray] | None:
        """Return the message of each client in an exchange after the first; None without a `server_message`."""
        if self.code.message_function is None:
            return None
        ids = clients.tolist() if self._messages.per_client else [0]
        packed = [packed_message(each) for each, _ in self.code.messages(self._step, self._theta, ids, False, exchange)]
        return dict(zip(clients.tolist(), cycle(packed)))

    def start_of(self, client: int) -> Tensor:
        """Return the weights (d,) that a client was sent in this round."""
        return self._starts[client] if self._sends else self._theta

    def messages(self, clients: np.ndarray) -> dict[int, np.ndarray]:
        """Return the attachment with which each of some clients is scored, in order of ids."""
        return self._attachments(clients, is_extra=True)[0]

    def _attachments(self, clients: np.ndarray, is_extra: bool) -> tuple[dict[int, np.ndarray], Tensor]:
        """Return the attachment of each client, and the weights (d,) from the last call of `server_message`."""
        ids, per_client = np.sort(clients).tolist(), self._messages.per_client
        packed, weights = [], self._theta
        for message, weights in self.code.messages(self._step, self._theta, ids if per_client else ids[:1], is_extra):
            packed.append(self.sent.joined(weights, packed_message(message)))
        return dict(zip(ids, packed if per_client else packed * len(ids), strict=True)), weights

    def _message(self, client: int) -> np.ndarray:
        """Return the bytes of one message. An evaluation asks for the same one several times."""
        client = client if self._messages.per_client else 0
        if client not in self._last:
            self._last = self.messages(np.array([client]))
        return self.sent.message(self._last[client])

    def take_uploads(
        self, link: Link, step: int, answers: Gathered, uploads: Sequence[dict[Any, Any]], checked: bool
    ) -> Gathered:
        """Attack the uploads of a round, and keep them for `update`. Return the answers.

        Args:
            checked: True to add the column UPLOAD for `on_nan`.
        """
        self._report_unused(answers.nodes, uploads)
        misses = self._attack.apply(step, answers.nodes, uploads)
        if misses.leaves:
            link.traffic.add(**{MISSED_UPLOADS: misses.leaves})
        if misses.uploads and not answers.rows.shape[1]:  # The link has counted these messages as altered.
            link.traffic.add(**{ATTACK_COUNTS[WORKER][1]: -misses.uploads})
        if self.code.update_function is not None:
            self._uploads = dict(zip(answers.nodes.tolist(), uploads, strict=True))
        if not checked:
            return answers
        finite = list(map(is_finite, uploads))
        return replace(answers, columns=answers.columns | {UPLOAD: np.where(finite, 0.0, np.nan)})

    def _report_unused(self, nodes: np.ndarray, uploads: Sequence[dict[Any, Any]]) -> None:
        """Warn of uploads that nothing reads, and of uploaded tensors that the attack does not reach."""
        if any(uploads) and self.code.update_function is None:
            warn_once(
                self, "unread", "local_update: its `upload` only adds bytes, because the job has no server_update"
            )
        self._attack.report_spared(nodes, uploads, self._scales_weights)

    def take_reports(self, step: int, exchange: int, reports: Gathered) -> None:
        """Apply `server_update` to the uploads of an exchange before the last. Its numbers are recorded by `update`."""
        uploads, self._uploads = self._uploads, {}
        answers = zip(reports.nodes.tolist(), reports.columns["samples"], reports.seconds, strict=True)
        clients = [Client(node, int(size), uploads[node], ClientWeights(), float(time)) for node, size, time in answers]
        aggregate = partial(self._aggregate, step, len(clients))
        returned = self.code.take_reports(step, self._theta, clients, aggregate=aggregate, exchange=exchange)
        self._from_reports = (self._from_reports if exchange > 1 else {}) | self._recorded(returned, clients)

    def update(
        self, step: int, before: Tensor, theta: Tensor, updates: Gathered, origins: Iterable[tuple[Tensor, int]]
    ) -> tuple[Tensor, dict[str, Any]]:
        """Apply `server_update` after the algorithm has moved the model from `before` to theta, both (d,).

        The rows of the updates are overwritten.

        Args:
            origins: for each update, the weights (d,) that it began from, and its staleness.

        Returns:
            The new model (d,), and the values for the record of the round.
        """
        uploads, self._uploads = self._uploads, {}
        answers = zip(updates.nodes.tolist(), updates.columns["samples"], updates.rows, updates.seconds, strict=True)
        clients = []
        for (node, samples, row, seconds), (start, staleness) in zip(answers, origins, strict=True):
            weights = self.code.weights(start.to(row.device), row)
            clients.append(Client(node, int(samples), uploads.get(node, {}), weights, float(seconds), staleness))
        aggregate = partial(self._aggregate, step, len(clients))
        offered: dict[str, Any] = {"aggregate": aggregate, "exchange": self._messages.exchanges}
        rehearsal = partial(self.code.rehearse, step, before, clients=clients, **offered)
        self.audit.rehearse(step, before, theta, rehearsal, self.code.restoring_globals())
        result, returned = self.code.update(step, before, theta, clients, **offered)
        self.audit.judge(step, before, theta, result, self.code.trained)
        self.begin(step + 1, result)
        recorded = self._from_reports | self._recorded(returned, clients)
        for name in self.scores:
            if not isinstance(recorded.get(name), float):
                raise JobFailed(
                    f"is {name}, and in round {step} server_update gives {', '.join(recorded) or 'no numbers'}",
                    f"return {name.removeprefix(SERVER_NUMBERS)!r} in every round; it may be math.nan in some",
                    key="primary_metric",
                )
            self.scores[name] = recorded[name]
        return result, recorded

    def _recorded(self, result: Any, clients: list[Client]) -> dict[str, Any]:
        """Return the values for the record from what `server_update` has returned."""
        recorded: dict[str, Any] = {}
        if isinstance(result, Mapping) and "rejected" in result:
            result = dict(result)
            recorded = self._rejected(result.pop("rejected"), [client.id for client in clients])
        with torch.no_grad():
            numbers = read_result("server_update", result, self.code.module)
            return recorded | {f"{SERVER_NUMBERS}{name}": float(value) for name, value in numbers.items()}

    def _rejected(self, value: Any, ids: list[int]) -> dict[str, Any]:
        """Return the rejected ids and, in a job with attackers, the detection rates."""
        listed = value.tolist() if isinstance(value, Tensor | np.ndarray) else value
        listed = list(listed) if isinstance(listed, Iterable) else [None]
        if not all(isinstance(each, Real | Tensor) and not isinstance(each, bool) and each in ids for each in listed):
            raise JobFailed(
                f"it returns {value!r:.80} as rejected, and the clients of this round are {ids!r:.80}",
                "return a list of `client.id`",
                key="server_update",
            )
        if self._optimizer_has_state():
            warn_once(
                self,
                "rejected",
                "server_optimizer: its state includes the updates of clients that server_update rejects afterwards; "
                "write `server_optimizer: average`, and keep momentum in `state`",
            )
        rejected, honest = sorted(set(map(int, listed))), ~np.isin(ids, self._byzantine)
        return {f"{SERVER_NUMBERS}rejected": rejected, **rejected_percentages(np.isin(ids, rejected), honest)}

    def _aggregate(self, step: int, clients: int, tensors: Iterable[Tensor]) -> Tensor:
        """Return the aggregate of tensors of one shape; in float32 if they are integers."""
        tensors, rule = list(tensors), self._rule.copy()
        if not tensors or not all(isinstance(each, Tensor) and each.shape == tensors[0].shape for each in tensors):
            kinds = set(map(_shape_or_type, tensors))
            raise JobFailed(
                f"`aggregate` takes tensors of one shape, and got {', '.join(sorted(kinds)) or 'none'}",
                "call it once for each name, with that tensor of each client",
                key="server_update",
            )
        confs = [*rule.pre_confs, rule.conf]
        if rule.takes or rule.requires or any(conf.get("_only_changes_") for conf in confs):
            raise _unsuitable(rule, "applies only to changes of the whole model")
        if rule.conf.get("_trusts_") and len(tensors) != clients:
            raise _unsuitable(rule, "trusts one client, and needs a tensor from every client to find it")
        rows = torch.stack(tensors).detach().reshape(len(tensors), -1)
        try:
            result = rule(rows if rows.is_floating_point() else rows.float(), self._tolerated(len(rows)), step)
        except TooManyByzantine as error:
            raise TooManyByzantine(
                f"`aggregate` got {len(rows)} tensors in round {step}, and {error.message}",
                "call it only if enough clients have a value, and keep the previous one otherwise",
                key="server_update",
            ) from error
        if stored(rule.state):
            raise _unsuitable(rule, "keeps state between calls")
        self.audit.note_aggregate()
        return result.reshape(tensors[0].shape)


def _shape_or_type(value: Any) -> str:
    if isinstance(value, Tensor):
        return str(list(value.shape))
    return "dict" if isinstance(value, dict) else type(value).__name__


def _unsuitable(rule: Rule, reason: str) -> SpecError:
    return SpecError(
        f"is {rule}, which {reason}, so server_update cannot use it as `aggregate`",
        "choose another one, such as median, trimmed_mean or krum",
        key="aggregator",
    )
