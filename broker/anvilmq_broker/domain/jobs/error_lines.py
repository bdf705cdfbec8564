"""Finds the parts of an error's first line that vary, and the service or key that it names.

The regular expressions are slow to compile, so `error_patterns` imports this module on first use.
"""

import re
from typing import Final

_TYPE: Final = re.compile(r"[A-Za-z_][\w.]*(?:: |$)")
_VARYING: Final = re.compile(
    r"""
    (?<![\w@.+-])(?=\S)(?:  # Most positions fail here, which saves trying each alternative.
        (?<!/)(?:
            (?P<quoted>b?(?:'[^']*+'|"[^"]*+"))
            | (?:[a-z][a-z0-9+]*+://|/(?=[\w?]))[^\s'"]*[^\s'":,.)]  # A URL or an absolute path.
            | [\w.-]++/(?=[^\s/]*+/|[^\s.]*+\.\w)[^\s'"]*[^\s'":,.)]  # A relative path or an object key.
            | (?<=url:\ )/
        )
        | (?=[\w.+-]*[\d@])(?P<word>[\w@.+-]*\w)  # A word with a digit or an @.
    )
    """,
    re.VERBOSE,
)
_CODE_PREFIX: Final = re.compile(
    r"(?:http|status|code|errno|error|occurred)\W{0,3}$", re.IGNORECASE
)
_HTTP_ERROR: Final = re.compile(r"[45]\d\d")
_RESPONSE_PREFIX: Final = re.compile(r"\b(?:returned|responded|replied|answered|got|with):? $")
_CODE_TUPLE: Final = re.compile(r"\(\d{3,4}, b?['\"]")
"""The start of an SMTP reply or a MySQL error."""
_CODE_SUFFIX: Final = re.compile(r",| [A-Z]")
_CLASS_PATH: Final = re.compile(r"[a-z_]\w*(?:\.\w+)*\.[A-Z][a-z]+[A-Z][A-Za-z]+")
_NAME_PREFIX: Final = re.compile(r"\b(?:constraint|relation|column|table|attribute|module named) $")
_QUOTED_CODE: Final = re.compile(
    r"\[(?:Errno -?\d+|SSL: \w+)\]|^['\"][1-5]\d\d [A-Z][A-Za-z -]*['\"]$"
)
_MORE_RECIPIENTS: Final = re.compile(r"(\*: \(\d{3}, \*\))(?:, \1)+")
_ADDRESS: Final = re.compile(
    r"""
    (?:
        ://(?:[^\s/:]*+:(?!\d++/)\S*@|[^\s/]*@)?+  # A URL, without its credentials.
        | \b(?:host=|host\ (?:name\ )?|server\ (?:at|on)\ )['"]
        | \b(?:to|from|by|host|E[A-Z]{4,})\ (?!\d++:)(?=[\w.-]++:\d)
    )
    (?P<host>[\w.-]{0,99}\w)(?:(?::|['"](?:\ \(\S+\))?,\ port[=\ ])(?P<port>\d{1,5}))?
    """,
    re.VERBOSE | re.ASCII,
)
_MISSING_KEY: Final = re.compile(r"KeyError: ['\"]([A-Za-z_][A-Za-z_.-]{0,49})['\"]$")
_TIMEOUT: Final = re.compile(r"time(?:d ?)?out", re.IGNORECASE)


def generalize(line: str) -> str:
    """Return a line with * in place of the parts that differ between failures with one cause."""
    message_start = match.end() if (match := _TYPE.match(line)) else 0
    pattern = line[:message_start] + _VARYING.sub(_generalize_part, line[message_start:])
    return _MORE_RECIPIENTS.sub(r"\1", pattern)


def with_cause(pattern: str, line: str, job_name: str) -> str:
    """Return a line's pattern, followed by " @" and the service or key that caused it, if any."""
    service = ""
    if key := _MISSING_KEY.match(line):
        return f"{pattern} @key:{key[1]}"
    if address := _ADDRESS.search(line):
        # The replicas of a service differ in their numbers and IP addresses.
        service = re.sub(r"\d+(?:\.\d+)*", "*", address["host"].lower())
        if address["port"] not in (None, "80", "443"):
            service += f":{address['port']}"
    # The timeouts of httpx, asyncio and fetch name no host, so the handler is the only clue.
    if (
        service in ("", "*")
        and _TIMEOUT.search(pattern)
        and (": " in pattern or _TYPE.match(pattern))
    ):
        service = f"job:{job_name}"
    return f"{pattern} @{service}" if service else pattern


def _generalize_part(part: re.Match[str]) -> str:
    text, message, start = part[0], part.string, part.start()
    if part["quoted"]:
        if _NAME_PREFIX.search(message, max(0, start - 14), start):
            return re.sub(r"\d+", "*", text)
        return code[0] if (code := _QUOTED_CODE.search(text)) else "*"
    if not part["word"]:
        return "*"
    if not text.lstrip("-").isdecimal():
        return text if _CLASS_PATH.fullmatch(text) else "*"
    if start and _CODE_TUPLE.match(message, start - 1):
        return text
    if _HTTP_ERROR.fullmatch(text) and _RESPONSE_PREFIX.search(message, max(0, start - 12), start):
        return text
    is_http_status = start == 0 and len(text) == 3 and _CODE_SUFFIX.match(message, 3)
    return (
        text
        if is_http_status
        or (len(text) <= 3 and _CODE_PREFIX.search(message, max(0, start - 11), start))
        else "*"
    )
