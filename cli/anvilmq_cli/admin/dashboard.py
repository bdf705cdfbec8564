"""The `anvilmq dashboard` command."""

import contextlib
import ipaddress
import re
import signal
from pathlib import Path
from typing import Annotated

from anvilmq_cli import exits
from anvilmq_cli.context import Cli
from anvilmq_cli.input.options import option


async def dashboard(
    cli: Cli,
    *,
    host: Annotated[
        str, option("--host ADDRESS", "Address to listen on. Use :: for all interfaces.")
    ] = "127.0.0.1",
    port: Annotated[
        int | None,
        option(
            "--port N",
            "Port to listen on. Defaults to 8780, or a free port if that is in use.",
            min=0,
            max=65_535,
        ),
    ] = None,
    allowed_hosts: Annotated[
        list[str] | None,
        option(
            "--allowed-host NAME",
            "Host name that browsers may use, such as jobs.example.com or *.example.com. Can be repeated. "
            "IP addresses and localhost are always allowed.",
        ),
    ] = None,
    allow_anonymous: Annotated[
        bool,
        option(
            "--allow-anonymous", "Serve other machines even if the broker does not require tokens."
        ),
    ] = False,
    base_path: Annotated[
        str,
        option(
            "--base-path PATH",
            "Path prefix under which a proxy serves the dashboard, such as /anvilmq.",
        ),
    ] = "",
    trusted_proxies: Annotated[
        list[str] | None,
        option(
            "--trusted-proxy CIDR",
            "Address or network of an authenticating proxy that sends each user's token or groups. Can be repeated.",
        ),
    ] = None,
    token_header: Annotated[
        str, option("--token-header NAME", "Header in which a trusted proxy sends the token.")
    ] = "Authorization",
    groups_header: Annotated[
        str,
        option("--groups-header NAME", "Header in which a trusted proxy lists the user's groups."),
    ] = "X-Forwarded-Groups",
    group_tokens: Annotated[
        list[str] | None,
        option(
            "--group-token GROUP=FILE",
            "Give the members of a group the token in a file. Can be repeated, and the first match applies.",
        ),
    ] = None,
    api: Annotated[
        bool,
        option("--api", "Also serve the HTTP API under /api/v1.", envvar="ANVILMQ_DASHBOARD_API"),
    ] = False,
    log_url: Annotated[
        str,
        option(
            "--log-url URL",
            "Link each job to a log viewer. The URL can contain {job}, {queue}, {pod}, {start}, {end}, {start_ms} "
            "and {end_ms}.",
            envvar="ANVILMQ_DASHBOARD_LOG_URL",
        ),
    ] = "",
) -> None:
    """Serve the web dashboard until Ctrl-C.

    Users sign in with a broker token and get its permissions. If this command has a token and
    listens on a loopback address, the URL that it prints signs you in with that token.
    """
    import asyncio

    _check_allowed_hosts(allowed_hosts or [])
    from anvilmq_common.install import needs_extra

    with needs_extra("dashboard"):
        from anvilmq_dashboard import server
        from anvilmq_dashboard.presentation import log_links
        from anvilmq_dashboard.web.base_path import PATTERN
        from anvilmq_dashboard.web.proxy import TrustedProxy
    base_path = base_path.rstrip("/")
    if not PATTERN.fullmatch(base_path):
        raise exits.UsageError("--base-path", f"must be a path such as /anvilmq, got {base_path!r}")
    if log_url and not log_links.PATTERN.fullmatch(log_url):
        raise exits.UsageError(
            "--log-url", "must be a URL without spaces, such as https://logs.example.com/?pod={pod}"
        )
    networks = _parse_trusted_proxies(trusted_proxies or [])
    _check_proxy_headers(token_header, groups_header, has_proxy=bool(networks))
    groups = _parse_group_tokens(group_tokens or [], has_proxy=bool(networks))
    broker = cli.resolve_connection().read_settings()
    try:
        listener = server.listen(host, port)
    except (OSError, TypeError) as error:
        raise exits.UsageError(
            "", f"cannot listen: {error}; choose another --host or --port"
        ) from error
    stopped = asyncio.Event()
    async with server.serve(
        listener,
        broker,
        allowed_hosts=allowed_hosts or (),
        allow_anonymous=allow_anonymous,
        timeout_s=cli.connection.timeout_s,
        base_path=base_path,
        proxy=TrustedProxy(networks, token_header, groups_header, groups) if networks else None,
        api=api,
        log_url=log_url,
    ) as url:
        # On Windows, Ctrl-C cancels this task instead.
        with contextlib.suppress(NotImplementedError):
            for number in (signal.SIGINT, signal.SIGTERM):
                asyncio.get_running_loop().add_signal_handler(number, stopped.set)
        cli.terminal.out(url)
        cli.terminal.flush()
        cli.terminal.note("Open this URL in a browser. Press Ctrl-C to stop.")
        await stopped.wait()


def _check_allowed_hosts(names: list[str]) -> None:
    """Raise UsageError if an --allowed-host value is not a plain or wildcard host name."""
    for name in names:
        if not re.fullmatch(r"[A-Za-z0-9*._-]+", name):
            raise exits.UsageError(
                "--allowed-host", f"must be a host name without a scheme or port, got {name!r}"
            )


def _parse_trusted_proxies(texts: list[str]) -> list[ipaddress.IPv4Network | ipaddress.IPv6Network]:
    """Parse the --trusted-proxy values as networks. Raises UsageError if one is invalid."""
    try:
        return [ipaddress.ip_network(text, strict=False) for text in texts]
    except ValueError as error:
        raise exits.UsageError(
            "--trusted-proxy", f"{error}; use a form such as 10.0.0.0/16"
        ) from error


def _check_proxy_headers(token_header: str, groups_header: str, *, has_proxy: bool) -> None:
    """Raise UsageError for an invalid header name, or a custom token header without a proxy."""
    lacks_proxy = token_header != "Authorization" and not has_proxy
    if not re.fullmatch(r"[A-Za-z0-9-]+", token_header) or lacks_proxy:
        raise exits.UsageError(
            "--token-header", "must be a header name, and requires --trusted-proxy"
        )
    if not re.fullmatch(r"[A-Za-z0-9-]+", groups_header):
        raise exits.UsageError("--groups-header", f"must be a header name, got {groups_header!r}")


def _parse_group_tokens(texts: list[str], *, has_proxy: bool) -> list[tuple[str, Path]]:
    groups = [(group, Path(path)) for group, _, path in (text.rpartition("=") for text in texts)]
    for group, path in groups:
        if not group or "," in group or not has_proxy:
            raise exits.UsageError(
                "--group-token", "must be GROUP=FILE without a comma, and requires --trusted-proxy"
            )
        if not path.is_file():
            raise exits.UsageError(
                "--group-token", f"{path} is not a file; save the token of group {group} there"
            )
    return groups
