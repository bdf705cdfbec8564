"""Authentication of the Kubernetes client, checked at the HTTP server."""


async def test_requests_carry_the_current_service_account_token(harness):
    # kubernetes 35 and older look up the token under a different key, and silently omit the header.
    await harness.ctx.kube.find("Namespace", "", "shop")
    harness.ctx.settings.access.token_file.write_text("renewed-token\n")
    await harness.ctx.kube.create("Broker", {"metadata": {"name": "default", "namespace": "shop"}})
    assert harness.api.authorizations == ["Bearer operator-token", "Bearer renewed-token"]
