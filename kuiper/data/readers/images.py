"""From encoded images to pixels.

Letters: n images, h height, w width, c channels.
"""

import io
import logging
import struct
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import PIL
import torch
from PIL import Image, ImageOps
from torch import Tensor

from kuiper.data._scale import rounds
from kuiper.data.dataset import Dataset
from kuiper.data.normalize import Normalize
from kuiper.data.readers.sample_files import Decoder, FileSet, file_dataset
from kuiper.errors import SpecError

log = logging.getLogger(__name__)

Preprocess = Callable[[Image.Image], Tensor]
"""Turns an upright RGB image into a model's input. It must be deterministic and thread-safe."""
_DAMAGED = (OSError, ValueError, SyntaxError, Image.DecompressionBombError)  # as Pillow reports it
_BACKGROUND = (128, 128, 128, 255)  # behind what is transparent: black and white both show on it
_ORIENTATION = 0x0112  # the EXIF tag
_TURNS = {
    2: Image.Transpose.FLIP_LEFT_RIGHT, 3: Image.Transpose.ROTATE_180, 4: Image.Transpose.FLIP_TOP_BOTTOM,
    5: Image.Transpose.TRANSPOSE, 6: Image.Transpose.ROTATE_270, 7: Image.Transpose.TRANSVERSE,
    8: Image.Transpose.ROTATE_90,
}  # fmt: skip
_DEEP_COLOUR = "have more than 8 bits a colour channel, of which 8 are read"
_TRANSPARENT = "are transparent all over, and become mid-grey"
_PAGES = "have several pages, of which the first is read"


class Encoded(NamedTuple):
    """The contents of an image file, with a name for messages."""

    name: str
    content: bytes


def image_dataset(
    root: Path, sets: Sequence[FileSet], decoder: ImageDecoder, normalize: Any, storage: str, **attributes: Any
) -> Dataset:
    """Return the dataset of image files, see `file_dataset`. `normalize` is {mean, std} or None."""
    if decoder.preprocess is None:
        return file_dataset(root, sets, decoder, Normalize.parse(normalize, decoder.shape[0]), storage, **attributes)
    if normalize is not None:
        raise SpecError(
            "the pretrained model normalizes its images itself", "remove normalize", key="dataset.normalize"
        )
    return file_dataset(root, sets, decoder, torch.from_numpy, "files", **attributes)


def preprocessed(preprocess: Preprocess, pixels: np.ndarray) -> Tensor:
    """Apply a pretrained model's preprocessing to uint8 images (n, c, h, w) with one or three channels."""
    rgb = pixels.repeat(3 // pixels.shape[1], axis=1).transpose(0, 2, 3, 1)
    return torch.stack([preprocess(Image.fromarray(image)) for image in rgb])


class ImageDecoder(Decoder):
    """Decodes files, or their contents, in any format that Pillow reads.

    An image is turned as its EXIF says, laid on mid-grey where it is transparent, and made square. The result is
    uint8 or, where a grey image has more bits, float32: those of 8 and 16 bits up to 255, those of 32 bits in their
    own unit.

    Args:
        size: pixels of a side.
        channels: 3 for RGB, 1 for luminance.
        resize: `crop` keeps the central square (bicubic); `stretch` keeps the whole picture (bilinear).
        preprocess: replaces the three above.

    Raises:
        SpecError: an image cannot be decoded, has values that float32 cannot tell apart, or has 32 bits among others
            that have not.
    """

    def __init__(
        self, size: int, channels: int = 3, resize: str = "crop", preprocess: Preprocess | None = None
    ) -> None:
        if channels not in (1, 3):
            raise SpecError(f"{channels!r} is not supported", "choose 1 or 3", key="dataset.channels")
        self.shape, self.resize, self.preprocess = (channels, size, size), resize, preprocess
        self._units: dict[str, object] = {}  # of values, with an image that has it
        self._notes: list[str] | None = None  # collected during a whole pass
        self._warned: set[str] = set()

    def __repr__(self) -> str:
        return f"ImageDecoder({self.shape}, {self.resize}, Pillow {PIL.__version__})"

    def __call__(self, files: Sequence[str | Path | Encoded]) -> np.ndarray:
        return np.stack([self._decode(file) for file in files])

    def whole_pass(self, files: Sequence[Any]) -> Iterator[np.ndarray]:
        self._notes = []
        yield from super().whole_pass(files)
        for note, count in Counter(self._notes).items():
            log.warning("%d of %d images %s", count, len(files), note)
        self._warned, self._notes = set(self._notes), None

    def _decode(self, file: str | Path | Encoded) -> np.ndarray:
        name = file.name if isinstance(file, Encoded) else file
        try:
            with Image.open(io.BytesIO(file.content) if isinstance(file, Encoded) else file) as image:
                notes = _left_out(image)
                image.load()
                if _is_transparent(image):
                    notes.append(_TRANSPARENT)
                pixels, unit = _grey(image) if image.mode[0] in "IF" or _is_signed(image) else (_colour(image), "white")
                self._note(name, notes, unit)
                return self._resized(_turned(pixels, image), unit)
        except _DAMAGED as error:
            raise SpecError(f"image {name} cannot be decoded: {error}", "replace it") from error

    def _resized(self, image: Image.Image, unit: str) -> np.ndarray:
        """Return the pixels (c, h, w) of an RGB image, or of a grey one with more than 8 bits."""
        if self.preprocess is not None:
            if unit != "white":
                raise ValueError(f"it has {unit} values, and the pretrained model takes 8 or 16 bits")
            rgb = image.point(lambda level: level / 257 + 0.5).convert("RGB") if image.mode == "F" else image
            return np.asarray(self.preprocess(rgb))
        channels, square = self.shape[0], (self.shape[1], self.shape[2])
        if channels == 1 and image.mode == "RGB":
            image = image.convert("L")
        if image.size != square:
            crop = self.resize == "crop"
            image = ImageOps.fit(image, square) if crop else image.resize(square, Image.Resampling.BILINEAR)
        if image.mode == "RGB":
            return np.frombuffer(b"".join(image.tobytes("raw", band) for band in "RGB"), np.uint8).reshape(self.shape)
        grey = np.asarray(image)
        return np.broadcast_to(grey / np.float32(257) if (image.mode, unit) == ("F", "white") else grey, self.shape)

    def _note(self, name: object, notes: list[str], unit: str) -> None:
        for note in notes:
            if self._notes is not None:
                self._notes.append(note)
            elif note not in self._warned:
                self._warned.add(note)
                log.warning("images such as %s %s", name, note)
        self._units.setdefault(unit, name)
        if len(self._units) > 1:
            (one, its), (other, others) = sorted(self._units.items())[:2]
            raise SpecError(
                f"image {its} has {one} values, and image {others} {other} values: they have no common white",
                "save all images in one format of 8 or 16 bits",
            )


def _colour(image: Image.Image) -> Image.Image:
    """An image of up to 8 bits a channel, in red, green and blue."""
    if image.has_transparency_data:
        image = image.convert("RGBA")
        image = Image.alpha_composite(Image.new("RGBA", image.size, _BACKGROUND), image)
    return image if image.mode == "RGB" else image.convert("RGB")


def _is_transparent(image: Image.Image) -> bool:
    """Tell if no pixel of an image of up to 8 bits a channel can be seen."""
    if image.mode[0] in "IF" or not image.has_transparency_data:
        return False
    return image.convert("RGBA").getchannel("A").getextrema()[1] == 0


def _grey(image: Image.Image) -> tuple[Image.Image, str]:
    """The float32 levels of an image with one channel of 16 or 32 bits, and its unit: white, or its type."""
    values = np.asarray(image)
    if _sample_format(image) == 1 and values.dtype.itemsize == 4:
        values = values.view(np.uint32)  # Pillow has no unsigned type of 32 bits, and reads them as negative
    elif _is_signed(image) and values.dtype.itemsize == 1:
        values = values.view(np.int8)
    white = 65535.0 if image.mode.startswith("I;16") or image.format in ("PNG", "PPM") else None
    if "transparency" in image.info:
        values = np.where(values == image.info["transparency"], 0x8080, values)
    if not np.isfinite(values).all():
        raise ValueError("it has values that are not finite")
    if rounds(values):
        raise ValueError(f"its values span {values.min():g} to {values.max():g}, which float32 cannot tell apart")
    return Image.fromarray(values.astype(np.float32)), "white" if white else str(values.dtype.newbyteorder("="))


def _turned(pixels: Image.Image, image: Image.Image) -> Image.Image:
    """Pixels as the image's EXIF says they are held."""
    try:
        turn = _TURNS.get(image.getexif().get(_ORIENTATION, 1))
    except (*_DAMAGED, LookupError, TypeError, struct.error):
        turn = None  # viewers pass over an EXIF part that is broken, too
    return pixels if turn is None else pixels.transpose(turn)


def _left_out(image: Image.Image) -> list[str]:
    """Name the parts of an image, not yet loaded, that Pillow leaves out."""
    notes = []
    tiles = getattr(image, "tile", ())
    arguments = tiles[0][3] if tiles else ()
    arguments = (arguments,) if isinstance(arguments, str) else tuple(arguments or ())
    deep = any(";16" in each if isinstance(each, str) else image.format == "PPM" and each > 255
               for each in arguments if isinstance(each, str | int))  # fmt: skip
    if deep and image.mode[0] not in "IF":
        notes.append(_DEEP_COLOUR)
    if getattr(image, "is_animated", False) and image.format != "MPO":  # a photograph, and previews of it
        notes.append(_PAGES)
    return notes


def _sample_format(image: Image.Image) -> int | None:
    """TIFF's: 1 for unsigned integers, 2 for signed ones, 3 for floats; None for other formats."""
    return getattr(image, "tag_v2", {}).get(339, (1,))[0] if image.format == "TIFF" else None


def _is_signed(image: Image.Image) -> bool:
    return _sample_format(image) == 2
