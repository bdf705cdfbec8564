"""Annotated parameters become Click options that check their values."""

from typing import Annotated

import click
import pytest

from anvilmq_cli import parameters
from anvilmq_cli.input.options import option


def parse_limit(text):
    annotation = Annotated[float | None, option("--limit SECONDS", "Time limit.", min=0)]
    command = click.Command("run", params=parameters.optional({"limit": annotation}))
    return command.make_context("run", ["--limit", text]).params["limit"]


def test_number_in_its_range_is_accepted():
    assert parse_limit("2.5") == 2.5


@pytest.mark.parametrize("text", ["-1", "nan", "soon"])
def test_value_outside_a_range_of_numbers_is_rejected(text):
    with pytest.raises(click.BadParameter):
        parse_limit(text)
