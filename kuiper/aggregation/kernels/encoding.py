"""Compiled kernels of QSGD, each one pass over a row; imported, with Numba, at the first use.

Their codes and values do not depend on the processor.
"""

import numpy as np

from kuiper.aggregation.kernels.cache import njit

_OPTIONS = {"nogil": True, "error_model": "numpy"}
_GROUP = 4
"""Buckets whose codes fill whole bytes, whatever their size."""
_MAGNITUDE, _INFINITE = np.uint32(0x7FFFFFFF), np.uint32(0x7F800000)


@njit(**_OPTIONS)
def _largest(bits):
    largest = np.uint32(0)
    for i in range(len(bits)):
        largest = max(largest, np.uint32(bits[i] & _MAGNITUDE))
    return largest


@njit(**_OPTIONS)
def quantise(row, scales, codes, bucket, bits, key):
    """Write the scale of each bucket, and the code of each value, see `kuiper.compression.QSGD`."""
    levels = np.empty(min(_GROUP * bucket, len(row)) + _GROUP, np.int8)
    for first in range(0, len(scales), _GROUP):
        levels[:] = 0
        for number in range(first, min(first + _GROUP, len(scales))):
            values, out = row[number * bucket : (number + 1) * bucket], levels[(number - first) * bucket :]
            scales.view(np.uint32)[number] = top = _largest(values.view(np.uint32))
            if 0 < top < _INFINITE:
                _round_at_random(values, scales[number], np.float32(2 ** (bits - 1) - 1), number * bucket, key, out)
        start, stop = first * bucket, min((first + _GROUP) * bucket, len(row))
        packed = codes[start * bits // 8 : -(-stop * bits // 8)]
        if bits == 2:  # the loops are vectorised only for a constant number of bits
            _pack(levels, packed, 2)
        elif bits == 4:
            _pack(levels, packed, 4)
        else:
            _pack(levels, packed, 8)


@njit(**_OPTIONS)
def _round_at_random(values, scale, levels, start, key, out):
    for i in range(len(values)):
        draw = np.uint32(np.uint32(start + i) * np.uint32(0x9E3779B1)) ^ np.uint32(key)
        draw = np.uint32((draw ^ (draw >> np.uint32(16))) * np.uint32(0x85EBCA6B))
        draw = np.uint32((draw ^ (draw >> np.uint32(13))) * np.uint32(0xC2B2AE35))
        draw ^= draw >> np.uint32(16)
        uniform = np.float32(np.int32(draw >> np.uint32(8))) * np.float32(2.0**-24)
        rounded = min(abs(values[i]) / scale * levels + uniform, levels)
        out[i] = np.int8(np.int32(np.copysign(np.float32(np.int32(rounded)), values[i])))


@njit(**_OPTIONS, inline="always")
def _pack(levels, codes, bits):
    for byte in range(len(codes)):
        code = 0
        for place in range(8 // bits):
            code |= (levels[8 // bits * byte + place] & ((1 << bits) - 1)) << (place * bits)
        codes[byte] = code


@njit(**_OPTIONS)
def dequantise(scales, codes, out, bucket, bits, start):
    """Write the values that `quantise` has encoded to `out` float32, from the value `start`, a multiple of 4."""
    packed = codes[start * bits // 8 :]
    if bits == 2:
        _unpack(packed, out, 2)
    elif bits == 4:
        _unpack(packed, out, 4)
    else:
        _unpack(packed, out, 8)
    for number in range(start // bucket, -(-(start + len(out)) // bucket)):
        scale = scales[number] / np.float32(2 ** (bits - 1) - 1)
        values = out[max(number * bucket - start, 0) : (number + 1) * bucket - start]
        for i in range(len(values)):
            values[i] *= scale


@njit(**_OPTIONS, inline="always")
def _unpack(codes, out, bits):
    each, unused = 8 // bits, 8 - bits
    for byte in range(len(out) // each):
        for place in range(each):
            out[each * byte + place] = np.int8(np.int8(codes[byte] << (unused - place * bits)) >> unused)
    for i in range(len(out) // each * each, len(out)):
        out[i] = np.int8(codes[i // each] << (unused - i % each * bits)) >> unused
