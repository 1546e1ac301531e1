"""Recognizes and converts numbers as people write them."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from decimal import Decimal
from functools import lru_cache
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from jobserver.tabular.cells import Cells

_SPACES = " \u00a0\u202f\u2009'’"
"""Characters that separate thousands in any locale."""
_SYMBOL = r"(?:[A-Z]{0,3}\$|(?:CN|JP)?¥|[€£₹₩₽₺₪₫₱฿₴₦₸￥円元원])"
_CODE = (
    "(?:USD|EUR|GBP|CHF|JPY|CNY|RMB|CAD|AUD|NZD|SEK|NOK|DKK|ISK|PLN|CZK|HUF|RON|BGN|RUB|UAH|TRY|TL|ILS|AED|SAR|EGP|ZAR|NGN|KES"
    r"|INR|PKR|IDR|MYR|SGD|HKD|TWD|KRW|THB|VND|BRL|MXN|ARS|CLP|COP|Euro|zł|Kč|Ft|lei|грн|(?:[Kk]r|Fr|Rs|Rp|руб)\.?)"
)
_UNIT = re.compile(
    rf"(?<![\w.,])(?:{_SYMBOL}|{_CODE}(?=\s|.*[.,]))\s*(?!$)|\s*(?:{_SYMBOL}|{_CODE}|%)(?=\)?$)"
)
"""A currency before or after a number, or a percent sign. `EUR100` does not match, because it may be an identifier."""
PHONE = re.compile(r"\+[\d ]{7,}")
_OCTET = r"(?:25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d)"
_ADDRESS = rf"^{_OCTET}(?:\.{_OCTET}){{3}}$"
_LARGEST_DECIMAL = 38
TYPED = "\ufdd0"
"""In an Arrow array of strings, this prefix marks the cells that the file declares as numbers. It is a Unicode noncharacter."""


class Number(str):
    """The text of a cell that has a numeric type in the file (JSON or xlsx). The decimal mark of such a cell is unambiguous."""

    __slots__ = ()


class Spelling(NamedTuple):
    """How a number is written.

    `whole` and `scale` count the digits before and after the decimal mark; a float, such as `1e5` or `inf`, has a scale that
    no decimal type has. `marks` holds the characters that Arrow cannot parse, apart from the `unit`.
    """

    whole: int
    scale: int
    unit: str
    marks: frozenset[str]
    has_final_zero: bool
    is_long: bool
    is_zero: bool


def untagged(values: Any) -> Any:
    """Removes the prefix `TYPED`, which marks the cells that the file declares as numbers."""
    return pc.utf8_ltrim(values, TYPED)


@lru_cache
def grammar(mark: str, lenient: bool) -> re.Pattern[str]:
    """Unless `lenient` is true, leading zeros and codes such as `12E3` do not match, because they suggest identifiers."""
    group = "," if mark == "." else "."
    grouped = rf"1\d{{0,2}}(?:[{group}{_SPACES}]\d{{3}})+|1\d?(?:[{group}]\d\d)+[{group}]\d{{3}}[{mark}]\d+"
    digits = rf"(?:(?:0|1\d*|{grouped})(?:[{mark}]\d+)?|[{mark}]\d+)"
    other = rf"\d+[{mark}]\d+[eE][-+]?\d{{1,3}}|\d[eE][-+]\d{{1,3}}"
    if lenient:
        other = rf"\d+(?:[{mark}]\d*)?(?:[eE][-+]?\d+)?"
    return re.compile(rf"[-+−]?(?:{digits}|{other})|\({digits}\)|{digits}-|-?(?:inf|Infinity)|NaN", re.ASCII)


@lru_cache(maxsize=2**15)
def spelling(shape: str, mark: str, lenient: bool = False) -> Spelling | None:
    """Describes the numbers of this shape, or returns None if they are not numbers with this decimal mark."""
    is_typed, found = shape.startswith(TYPED), _UNIT.search(shape)
    unit, text = (found[0].strip(), shape.replace(found[0], "", 1)) if found else ("", shape.lstrip(TYPED))
    if text == "-" and unit not in ("", "%"):  # zero in the accounting format
        return Spelling(1, 0, unit, frozenset(shape.replace(unit, "")), False, False, True)
    if not is_typed and (
        not grammar(mark, lenient).fullmatch(text) or (not lenient and PHONE.fullmatch(text))
    ):
        return None
    whole, _, fraction = text.partition("." if is_typed else mark)
    is_float = bool(re.search("[eEna]", text))
    marks = set(shape.replace(unit, "")) - set("01-.eEinfIty" if is_float else "01-.") - set("Na")
    marks |= {"."} if mark == "," and "." in text and not is_typed else set()
    marks |= {"-"} if text.endswith("-") else set()
    digits = [part.count("0") + part.count("1") for part in (whole, fraction)]
    return Spelling(
        whole=digits[0],
        scale=_LARGEST_DECIMAL + 1 if is_float else digits[1],
        unit=unit,
        marks=frozenset(marks),
        has_final_zero=not is_typed and not is_float and fraction.rstrip(")-").endswith("0"),
        is_long=sum(digits) > 15 or bool(re.search(r"[eE].?\d{3}", text)),
        is_zero="1" not in text,
    )


@dataclass(slots=True)
class Numbers:
    """Interprets a column as numbers whose decimal mark is `mark`. `lenient` also accepts numbers that resemble identifiers."""

    mark: str
    lenient: bool = False
    spellings: set[Spelling] = field(default_factory=set)
    fits_long: bool = True
    fits_double: bool = True
    holds_addresses: bool | None = None
    """Whether every value with a dot is an IPv4 address, which resembles a number with thousands separators."""

    @property
    def units(self) -> list[str]:
        return sorted({each.unit for each in self.spellings} - {""})

    @property
    def has_mixed_units(self) -> bool:
        """Whether the values are not comparable. An amount may omit its currency, but 0.5 among percentages is ambiguous."""
        units = self.units
        return len(units) > 1 or (
            units == ["%"] and not all(each.unit or each.is_zero for each in self.spellings)
        )

    @property
    def has_significant_zeros(self) -> bool:
        """Whether trailing zeros may be significant, as in the version numbers 1.1 and 1.10."""
        padded = max(
            (each.scale for each in self.spellings if each.has_final_zero and not each.unit), default=0
        )
        return any(0 < each.scale < padded for each in self.spellings)

    def observe(self, cells: Cells) -> bool:
        """Returns whether all values are numbers. If so, records which numeric types can hold them without loss."""
        found: set[Spelling] = set()
        for shape in cells.shapes:
            if (each := spelling(shape, self.mark, self.lenient)) is None:
                return False
            found.add(each)
        self.spellings |= found
        if self.holds_addresses is not False and any("." in each.marks for each in found):
            dotted = cells.values.filter(pc.match_substring(cells.values, "."))
            self.holds_addresses = not pc.match_substring_regex(dotted, _ADDRESS).false_count
        if any(each.is_long for each in found):
            self._observe_long(self._plain(cells.values).drop_null())
        return True

    def _observe_long(self, plain: Any) -> None:
        try:
            self.fits_long = self.fits_long and plain.cast(pa.int64()) is not None
        except pa.ArrowInvalid:
            self.fits_long = False
        if self.fits_double:
            reworded = plain.filter(pc.not_equal(plain, plain.cast(pa.float64()).cast(pa.string())))
            long = reworded.filter(pc.match_substring_regex(reworded, r"^.{16}|[eE].?\d{3}"))
            self.fits_double = all(map(is_double, long.to_pylist()))

    def type(self) -> Any:
        """The Arrow type of the column, or None if the column must stay text because a numeric type would lose information."""
        if self.has_mixed_units or self.holds_addresses:
            return None
        if not (scale := max(each.scale for each in self.spellings)):
            return pa.int64() if self.fits_long else None
        if self.fits_double:
            return pa.float64()
        precision = max(each.whole for each in self.spellings) + scale
        return pa.decimal128(precision, scale) if precision <= _LARGEST_DECIMAL else None

    def convert(self, values: Any, kind: Any) -> Any:
        """Raises ArrowInvalid if a value does not fit the Arrow type `kind`."""
        plain = self._plain(values)
        if pa.types.is_integer(kind) and any(each.scale for each in self.spellings):
            plain = plain.cast(pa.decimal128(_LARGEST_DECIMAL, 0))
        return plain.cast(kind)

    def _plain(self, values: Any) -> Any:
        marks, plain = {mark for each in self.spellings for mark in each.marks}, values
        for noise in (*sorted(self.units, key=len, reverse=True), *(marks - {self.mark, TYPED, "-"})):
            plain = pc.replace_substring(plain, noise, "-" if noise in "(−" else "")
        if self.mark in marks:
            plain = pc.replace_substring(plain, self.mark, ".")
        if "-" in marks:
            plain = pc.replace_substring_regex(
                pc.replace_substring_regex(plain, "^-$", "0"), "^(.*)-$", r"-\1"
            )
        return pc.if_else(pc.starts_with(values, TYPED), untagged(values), plain) if TYPED in marks else plain


def is_double(text: str) -> bool:
    """Whether the number is unchanged after it is converted to a double and printed with the same number of digits."""
    exact, nearest = Decimal(text), float(text)
    if Decimal(repr(nearest)) == exact:
        return True
    return Decimal(f"{nearest:.{len(exact.as_tuple().digits) - 1}e}") == exact
