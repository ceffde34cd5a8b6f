"""Compiled kernels of compressors, each one pass over a row; imported, with Numba, at the first use.

Their codes and values do not depend on the processor: sums are added in a fixed order, and the rest is exact.
"""

import numpy as np

from kuiper.aggregation.kernels.cache import njit
from kuiper.aggregation.kernels.stream import lowest_bit, reached

_OPTIONS = {"nogil": True, "error_model": "numpy"}
_LANES = 64
_WIDE = 64
"""Values that `reached` looks at."""
_BLOCK = 1024
_GROUP = 4
"""Buckets whose codes fill whole bytes, whatever their size."""
MAGNITUDE, _INFINITE = np.uint32(0x7FFFFFFF), np.uint32(0x7F800000)


def candidates(bits: np.ndarray, threshold: int, expected: int) -> tuple[np.ndarray, np.ndarray]:
    """Return the indices (m,) uint32, ascending, and the bits (m,) of values whose magnitude reaches a threshold.

    Magnitudes are the bits of a float32 without its sign: they have the order of the values.

    Args:
        bits: (d,) uint32 of a row.
        threshold: at least 1.
        expected: room for so many; if there are more, they are looked up again.
    """
    while True:
        room = min(expected, len(bits))
        indices, found = np.empty(room + _WIDE, np.uint32), np.empty(room + _WIDE, np.uint32)
        count = _candidates(bits, np.uint32(threshold), indices, found, room)
        if count <= room:
            return indices[:count], found[:count]
        expected = len(bits)


@njit(**_OPTIONS)
def _candidates(bits, threshold, indices, found, room):
    count = 0
    whole = len(bits) - len(bits) % _WIDE
    for start in range(0, whole, _WIDE):
        reaching = reached(bits, start, threshold)
        while reaching:
            i = start + lowest_bit(reaching)
            indices[count] = i
            found[count] = bits[i]
            count += 1
            reaching &= reaching - np.uint64(1)
        if count > room:
            return count
    for i in range(whole, len(bits)):
        indices[count] = i
        found[count] = bits[i]
        count += (bits[i] & MAGNITUDE) >= threshold
    return count


@njit(**_OPTIONS)
def choose(indices, found, cut, out):
    """Write the first k candidates whose magnitude is above `cut`, or equal to it while more are needed, to `out`.

    Args:
        indices, found: (m,) as `candidates` returns them, m >= k.
        cut: the k-th largest magnitude.
        out: (2, k) uint32, indices and bits.
    """
    k, count = out.shape[1], 0
    equal = k
    for bits in found:
        equal -= (bits & MAGNITUDE) > cut
    for i in range(len(found)):
        magnitude = found[i] & MAGNITUDE
        if count == k:
            return
        out[0, count], out[1, count] = indices[i], found[i]
        is_equal = magnitude == cut and equal > 0
        equal -= is_equal
        count += magnitude > cut or is_equal


@njit(**_OPTIONS)
def all_finite(bits):
    """Return True if every value is finite, from the bits (d,) uint32 of a row."""
    return _largest(bits) < _INFINITE


@njit(**_OPTIONS)
def _largest(bits):
    largest = np.uint32(0)
    for i in range(len(bits)):
        largest = max(largest, np.uint32(bits[i] & MAGNITUDE))
    return largest


@njit(**_OPTIONS)
def sum_of_magnitudes(row):
    """Return ||x||_1 of a row (d,) float32 in float64."""
    lanes = np.zeros(_LANES)
    whole = len(row) - len(row) % _LANES
    for start in range(0, whole, _LANES):
        for lane in range(_LANES):
            lanes[lane] += abs(row[start + lane])
    total = 0.0
    for lane in range(_LANES):
        total += lanes[lane]
    for i in range(whole, len(row)):
        total += abs(row[i])
    return total


@njit(**_OPTIONS)
def signed(magnitude, signs, out):
    """Write a magnitude with the sign bits `signs` (b,) uint8 to `out` (d,), all of them bits of float32."""
    for byte in range(len(out) // 8):
        for bit in range(8):
            out[8 * byte + bit] = magnitude ^ np.uint32((signs[byte] >> bit) & 1) << np.uint32(31)
    for i in range(len(out) // 8 * 8, len(out)):
        out[i] = magnitude ^ np.uint32((signs[i // 8] >> (i % 8)) & 1) << np.uint32(31)


@njit(**_OPTIONS)
def mean(rows, out):
    """Write the mean of rows (m, d) float32 to `out` (d,), as `kuiper.aggregation.sums.ordered_mean` computes it."""
    count, totals = len(rows), np.empty(_BLOCK)
    is_power_of_two = count & (count - 1) == 0  # a multiplication then has the same result, and is faster
    for start in range(0, len(out), _BLOCK):
        means = out[start : start + _BLOCK]
        totals[:] = 0.0
        for row in rows:
            values = row[start : start + _BLOCK]
            for i in range(len(means)):
                totals[i] += values[i]
        if is_power_of_two:
            for i in range(len(means)):
                means[i] = totals[i] * (1 / count)
        else:
            for i in range(len(means)):
                means[i] = totals[i] / count


@njit(**_OPTIONS, fastmath={"reassoc"})
def subtract(row, other):
    """Subtract `other` from a row (d,) float32 in place, and return its squared norms before and after, in float64.

    These two sums are added in any order, so they suit only comparisons with a tolerance.
    """
    before = after = 0.0
    for i in range(len(row)):
        value = row[i]
        row[i] = difference = value - other[i]
        before += np.float64(value) * np.float64(value)
        after += np.float64(difference) * np.float64(difference)
    return before, after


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
