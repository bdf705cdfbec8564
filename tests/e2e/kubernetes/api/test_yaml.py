"""A document that both we and kubectl accept has the same values in both."""

import json
import os
import random
import subprocess

import pytest

from anvilmq_manifests import yaml_loader

DOCUMENTS = int(os.environ.get("ANVILMQ_TEST_DOCUMENTS", "1500"))
WORDS = """
    yes Yes YES yEs no No on ON off Off true True TRUE tRue false null Null NULL nULL ~ = <<
    0 -0 +0 00 007 08 0o17 0O17 0x1F 0X1f 0b11 0B1 -0b1 -0x1 +0x1 0x_1 1_000 _1 1_ 1__0 0_7 1,000
    1.0 1. .5 -.5 +.5 . 1e3 1E3 1e+3 1.5e-3 1e 1_0.5 ._5 1e999 1e-999 .inf .Inf .iNf .NaN -.nan
    9007199254740993 9223372036854775807 9223372036854775808 18446744073709551616 1e21 0.1234567891
    0xFFFFFFFFFFFFFFFFF 17:30 1:2:3 2030-01-01 2030-1-1 2030-01-01T00:00:00Z 1.2.3 a é a#b a:b 500m
""".split()
TAGS = ["!!str ", "!!int ", "!!float ", "!!bool ", "!!null ", "!!binary ", "!!timestamp ", "! "]
TEXTS = [
    '"a\\tb\\x41\\u00e9\\N"',
    "'it''s'",
    '"a\n{indent}  b\n\n{indent}  c"',
    "a\n{indent}  b",
    "|\n{indent}  a\n{indent}   b\n",
    "|+\n{indent}  a\n",
    ">-\n{indent}  a\n{indent}  b\n\n{indent}  c",
    "",
    "!!binary aGk=",
    "!!set {{a, b}}",
    "!!omap [a: 1]",
    "!!pairs [a: 1]",
]
HEADER = """\
apiVersion: example.com/v1
kind: Sample
metadata: {{name: sample-{number}}}
first: &first {{a: 1, b: 2}}
second: &second {{<<: *first, b: 3, c: 4}}
spec:
"""


def scalar(rng, indent):
    kind = rng.random()
    if kind < 0.15:
        return rng.choice(TEXTS).format(indent=indent)
    if kind < 0.25:
        return rng.choice(TAGS) + rng.choice(WORDS)
    if kind < 0.35:
        return "".join(rng.choices("0189_.+-exob", k=rng.randint(1, 5)))
    return rng.choice(WORDS)


def mapping(rng, indent):
    lines = []
    for _ in range(rng.randint(1, 3)):
        key = rng.choice(WORDS) if rng.random() < 0.3 else rng.choice("abcd")
        kind = rng.random()
        if kind < 0.2:
            merged = rng.choice(["*first", "*second", "[*first, *second]", "{d: 5}"])
            lines.append(f"{indent}<<: {merged}\n")
        elif kind < 0.3 and len(indent) < 6:
            lines.append(f"{indent}{key}:\n{mapping(rng, indent + '  ')}")
        elif kind < 0.4:
            lines.append(f"{indent}{key}: [{rng.choice(WORDS)}, *second]\n")
        else:
            lines.append(f"{indent}{key}: {scalar(rng, indent)}\n")
    return "".join(lines)


def read_with_kubectl(directory):
    """Return the spec of each file that kubectl accepts, by the object's name."""
    command = ["kubectl", "label", "--local", "--filename", directory, "a=b", "--output=json"]
    output = subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()
    specs = {}
    while output:
        item, end = json.JSONDecoder().raw_decode(output)
        specs[item["metadata"]["name"]] = item["spec"]
        output = output[end:].lstrip()
    return specs


def comparable(value):
    """Tell booleans from numbers, which Python considers equal."""
    if isinstance(value, dict):
        return {key: comparable(item) for key, item in value.items()}
    if isinstance(value, list):
        return [comparable(item) for item in value]
    if isinstance(value, int) and not isinstance(value, bool) and abs(value) >= 2**63:
        return False, float(value)  # kubectl rounds a number that does not fit 64 bits.
    return isinstance(value, bool), value


@pytest.mark.parametrize("duplicates", [None, []], ids=["strict", "with repeated keys"])
def test_generated_documents_have_the_values_that_kubectl_reads(tmp_path, duplicates):
    ours = {}
    bodies = {}
    for number in range(DOCUMENTS):
        body = mapping(random.Random(number), "  ")
        text = HEADER.format(number=number) + body
        try:
            (document,) = yaml_loader.load_all(text.encode(), duplicates)
        except ValueError:
            continue
        ours[f"sample-{number}"] = document["spec"]
        bodies[f"sample-{number}"] = body
        (tmp_path / f"{number}.yaml").write_text(text)
    theirs = read_with_kubectl(tmp_path)
    assert len(theirs) > DOCUMENTS / 2
    differences = [
        (bodies[name], ours[name], spec)
        for name, spec in theirs.items()
        if comparable(ours[name]) != comparable(spec)
    ]
    assert differences == []
