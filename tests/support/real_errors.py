"""Makes real libraries raise their errors without a network, and reads what handlers branch on."""

import enum
import functools

import botocore.exceptions
import botocore.session
import botocore.stub
import httpx
import pydantic
import requests

SECRET = "hunter2"


class Reason(enum.StrEnum):
    FRAUD = "fraud"


class Severity(enum.Enum):
    HIGH = (1, 2)


class RejectedError(Exception):
    def __init__(self):
        super().__init__(Reason.FRAUD)
        self.reason, self.severity = Reason.FRAUD, Severity.HIGH


class Card(pydantic.BaseModel):
    number: int


def _httpx():
    response = httpx.Response(402, json={"detail": SECRET}, headers={"set-cookie": SECRET})
    with httpx.Client(
        transport=httpx.MockTransport(lambda _: response), headers={"authorization": SECRET}
    ) as client:
        client.post("http://payments.invalid/").raise_for_status()


def _requests():
    response = requests.Response()
    response.status_code, response._content, response.headers["set-cookie"] = (
        429,
        SECRET.encode(),
        SECRET,
    )
    response.request = requests.Request(
        "GET", "http://payments.invalid/", headers={"authorization": SECRET}
    ).prepare()
    response.raise_for_status()


@functools.cache
def _sts():
    keys = {"aws_access_key_id": "test", "aws_secret_access_key": SECRET}
    return botocore.session.Session().create_client(
        "sts", "us-east-1", endpoint_url="http://sts.invalid", **keys
    )


def _botocore():
    with botocore.stub.Stubber(_sts()) as stubber:
        stubber.add_client_error(
            "get_caller_identity", "ExpiredTokenException", http_status_code=403
        )
        _sts().get_caller_identity()


def _enum():
    raise RejectedError


LIBRARIES = {
    "httpx": (
        _httpx,
        httpx.HTTPStatusError,
        lambda error: (error.response.status_code, error.response.is_client_error),
    ),
    "requests": (
        _requests,
        requests.HTTPError,
        lambda error: (error.response.status_code, bool(error.response)),
    ),
    "botocore": (
        _botocore,
        botocore.exceptions.ClientError,
        lambda error: (error.response["Error"]["Code"], error.operation_name),
    ),
    "pydantic": (
        lambda: Card(number="x"),
        pydantic.ValidationError,
        lambda error: [
            (error.title, item["type"], item["loc"], item["msg"]) for item in error.errors()
        ],
    ),
    "enum": (
        _enum,
        RejectedError,
        lambda error: (error.reason is error.args[0] is Reason.FRAUD, error.severity),
    ),
}
"""For each library, a function that raises, the class to catch, and a reader of the error."""
