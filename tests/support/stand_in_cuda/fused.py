"""The values of operators that only CUDA has: cuDNN's BatchNorm and recurrent layers, and fused attention.

A backward pass repeats its forward pass under autograd, with the seed that this has left among its results.
"""

from concurrent.futures import ThreadPoolExecutor

import torch

aten = torch.ops.aten
RECURRENT_MODES = "rnn_relu", "rnn_tanh", "lstm", "gru"
"""In the order of cuDNN's numbers."""


def _new_seed():
    return torch.randint(2**31, (), device="cpu")


def _outside_dispatcher(function, *args):
    """Call a function in a new thread, in which autograd works although the caller is inside a kernel."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *args).result()


def _gradients(forward, inputs, output_gradients):
    def differentiate():
        leaves = [each.clone().requires_grad_() for each in inputs]
        pairs = [pair for pair in zip(forward(*leaves), output_gradients) if pair[1] is not None]
        outputs, gradients = zip(*pairs)
        return torch.autograd.grad(outputs, leaves, gradients, materialize_grads=True)

    return _outside_dispatcher(differentiate)


def batch_norm_backward(x, gradient, weight, running_mean, running_var, mean, inverse_std, eps, reserve):
    return aten.native_batch_norm_backward(gradient, x, weight, running_mean, running_var, mean, inverse_std, True, eps, [True] * 3)


def _attention(seed, dropout, is_causal, scale):
    def attend(query, key, value, bias=None):
        keys, values = (each.float().repeat_interleave(query.size(1) // key.size(1), 1) for each in (key, value))
        scores = query.float() @ keys.mT * (query.size(-1) ** -0.5 if scale is None else scale)
        if bias is not None:
            scores = scores + bias
        if is_causal:
            scores = scores.masked_fill(torch.ones_like(scores, dtype=torch.bool).triu(1), -torch.inf)
        weights = aten._safe_softmax(scores, -1)
        if dropout:
            weights = weights * (torch.rand(weights.shape, generator=torch.Generator().manual_seed(int(seed))) >= dropout) / (1 - dropout)
        return [(weights @ values).to(query.dtype)]

    return attend


def efficient_attention(query, key, value, bias, needs_log_sum, dropout=0.0, is_causal=False, *, scale=None):
    seed = _new_seed()
    return *_attention(seed, dropout, is_causal, scale)(query, key, value, bias), None, seed


def efficient_attention_backward(gradient, query, key, value, bias, output, log_sum, seed, offset, dropout, wanted, is_causal=False, *, scale=None):
    attend = _attention(seed, dropout, is_causal, scale)
    if wanted[3]:
        return _gradients(attend, [query, key, value, bias], [gradient])
    return *_gradients(lambda *inputs: attend(*inputs, bias), [query, key, value], [gradient]), None


def flash_attention(query, key, value, dropout=0.0, is_causal=False, return_debug_mask=False, *, scale=None):
    seed = _new_seed()
    [output] = _attention(seed, dropout, is_causal, scale)(query, key, value)
    return output, None, None, None, query.size(2), key.size(2), seed.repeat(2).to(torch.uint64)


def flash_attention_backward(gradient, query, key, value, output, log_sum, query_starts, key_starts, queries, keys, dropout, is_causal, seeds, unused, *, scale=None):
    return _gradients(_attention(seeds.tolist()[0], dropout, is_causal, scale), [query, key, value], [gradient])


def _recurrent_layer(seed, tensors_per_layer, mode, hidden_size, projection, layers, batch_first, dropout, train, bidirectional, batch_sizes, dropout_state):
    function, has_cell = getattr(torch, RECURRENT_MODES[mode]), RECURRENT_MODES[mode] == "lstm"

    def layer(x, hidden, *others):
        state, weights = ((hidden, others[0]), others[1:]) if has_cell else (hidden, others)
        options = weights, tensors_per_layer >= 4, layers, dropout, train, bidirectional
        with torch.random.fork_rng([]):
            torch.default_generator.manual_seed(int(seed))
            return function(x, torch.tensor(batch_sizes), state, *options) if batch_sizes else function(x, state, *options, batch_first)

    return layer


def rnn(x, weights, tensors_per_layer, flat_weights, hidden, cell, *options):
    seed, cells = _new_seed(), [] if cell is None else [cell]
    layer = _recurrent_layer(seed, tensors_per_layer, *options)
    output, hidden, *cells = _outside_dispatcher(layer, x, hidden, *cells, *weights)
    return output, hidden, cells[0] if cells else x.new_empty(0), seed, x.new_empty(0)


def rnn_backward(x, weights, tensors_per_layer, flat_weights, hidden, cell, output, of_output, of_hidden, of_cell, *rest):
    *options, seed, _ = rest
    if not options[6]:
        raise RuntimeError("cudnn RNN backward can only be called in training mode")
    cells = [] if cell is None else [cell]
    found = _gradients(_recurrent_layer(seed, tensors_per_layer, *options), [x, hidden, *cells, *weights], [of_output, of_hidden, of_cell])
    return found[0], found[1], found[2] if cells else None, list(found[-len(weights) :])


def flatten_rnn_weights(weights, *options):
    """Move the weights into one buffer, as cuDNN does."""
    flat = torch.cat([each.flatten() for each in weights])
    for weight, part in zip(weights, flat.split([each.numel() for each in weights])):
        weight.set_(part.view_as(weight))
    return flat


ON_CPU = {
    "cudnn_batch_norm": aten.native_batch_norm,
    "cudnn_batch_norm_backward": batch_norm_backward,
    "_scaled_dot_product_efficient_attention": efficient_attention,
    "_scaled_dot_product_efficient_attention_backward": efficient_attention_backward,
    "_scaled_dot_product_flash_attention": flash_attention,
    "_scaled_dot_product_flash_attention_backward": flash_attention_backward,
    "_cudnn_init_dropout_state": lambda *args, **options: torch.zeros(1, dtype=torch.uint8, device="cpu"),
    "_cudnn_rnn": rnn,
    "_cudnn_rnn_backward": rnn_backward,
}
"""These get CPU tensors, and return the values of the first results."""
ON_DEVICE = {"_cudnn_rnn_flatten_weight": flatten_rnn_weights}
"""These get the CUDA tensors."""
