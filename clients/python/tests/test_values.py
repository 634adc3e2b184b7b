from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from typing import Any

import pytest
from pydantic import BaseModel, Field

from outrigger._values import convert, encode, snapshot


class Currency(Enum):
    EURO = "EUR"


class Line(BaseModel, strict=True):
    total_cents: int = Field(alias="totalCents")
    at: datetime


@dataclass
class Order:
    lines: dict[int, list[Line]]
    rate: tuple[Currency, Decimal]
    earlier: Order | None = None
    paid: datetime | None = field(default=None, init=False)


def test_nested_values_come_back_exactly() -> None:
    now = datetime.now(UTC)
    rate = (Currency.EURO, Decimal("0.10000000000000000001"))
    order = Order({7: [Line(totalCents=10**30 + 1, at=now)]}, rate, Order({}, rate))
    order.paid = now
    assert convert(snapshot(order) | {"unknown": 1}, Order) == order


@pytest.mark.parametrize(
    ("data", "kind"),
    [(1.5, int), ("1", int), (True, int), (None, int), ({}, Order), ("x", Decimal)],
)
def test_a_value_of_another_type_is_refused(data: object, kind: Any) -> None:
    with pytest.raises((TypeError, ValueError)):
        convert(data, kind)


@pytest.mark.parametrize("value", [float("nan"), b"bytes", object()])
def test_what_json_lacks_is_refused(value: object) -> None:
    with pytest.raises((TypeError, ValueError)):
        encode(value)
