"""A valid request for each operation. Generated requests rarely pass the controller's checks."""

import base64
import hmac
import time
from collections.abc import Callable

from requests import Response

from client import Client
from programs import Programs, until
from resources import ISSUER, PASSWORD, Resources, sign_jwt, start_change, wg_key

NEEDS_PROVIDER = "needs a browser's login at an identity provider"
NEEDS_APP = "needs a Tailscale client that has started a login"
NEEDS_VPP = "needs a vrouter that runs with VPP"
# Operations that the test does not call, with the reason.
EXCLUDED = {
    "authStart": NEEDS_PROVIDER,
    "authCallback": NEEDS_PROVIDER,
    "authRedeem": NEEDS_PROVIDER,
    "ownAppLoginGet": NEEDS_APP,
    "ownAppLoginConfirm": NEEDS_APP,
    "siteCreate": NEEDS_VPP,
    "siteGet": NEEDS_VPP,
    "siteDelete": NEEDS_VPP,
    "logTimeRepair": "needs a log whose time is ahead of the clock",
}

RULE = {"name": "print", "allow": ["tcp/631"], "from": ["cvlan:office"], "to": ["group:printers"]}


def event_number(response: Response) -> str:
    return response.headers["Cvlan-Checkpoint"].split(".")[1]


def call_all(admin: Client, resources: Resources) -> None:
    change_nodes(resources)
    change_policy(resources.tenant)
    read_all(resources)
    change_settings(resources.tenant)
    take_over(admin)
    use_credentials(resources)
    change_accounts(admin, resources.tenant, "example", str)
    change_accounts(admin, resources.cluster, "", lambda name: "global" + name[0].upper() + name[1:])
    delete_all(resources)


def read_all(resources: Resources) -> None:
    """Every GET needs only its path parameters, unless it is listed here."""
    connection = {"from": resources.machine, "to": "printer"}
    queries = {
        "policyExplain": connection,
        "chainGet": connection,
        "policyWho": {"to": "printer"},
        "eventList": {"display": "true", "noun": "all", "limit": 1000},
        "diffGet": {"access": "true"},
        "logProofGet": {"seq": 2, "since": 1},
    }
    for name, operation in resources.tenant.operations.items():
        if operation.method.upper() == "GET" and name not in EXCLUDED:
            client, query = resources.client_for(name), queries.get(name, {})
            response = client.send(name, **query)
            assert response.ok, f"{name}: {response.text}"
            if {"$ref": "#/components/parameters/at"} in operation.definition.raw["parameters"]:
                client.call(name, **query, at=event_number(response))
    api = resources.tenant
    api.call("logExport", form="binary")
    assert api.send("eventList", headers={"Accept": "application/x-ndjson"}).ok
    unchanged = {"If-None-Match": api.send("groupGet").headers["ETag"]}
    assert api.send("groupGet", headers=unchanged).status_code == 304


def change_nodes(resources: Resources) -> None:
    api, owner = resources.tenant, resources.owner
    api.call("tenantUpdate", {"name": "Example Inc."})
    api.with_path(node="phone").call("nodeApprove")
    owner.call("ownNodeUpdate", {"description": "private"})
    owner.call("ownNodeRenew", {"utcOffset": -60})
    owner.call("ownNodeVerify", {})
    owner.call("ownNodeConfigReplace", {"wgPublicKey": wg_key("phone, replaced")})
    owner.call("ownJoin", {"wgPublicKey": wg_key("laptop")})
    api.call("nodeUpdate", {"description": "second floor", "name": None})
    api.call("nodeTagsSet", {"tags": ["eu"]})
    api.call("nodeEndpointsSet", {"endpoints": ["192.0.2.1:51820"]})
    api.call("nodeConfigIssue", {"noDns": True})
    camera = {"cvlan": "office", "name": "camera", "wgPublicKey": wg_key("camera")}
    for dry_run in (True, False):
        api.call("nodeBulkCreate", {"items": [camera], "dryRun": dry_run})
    api.call("helpdeskActionList", {"ids": [api.call("nodeGet")["id"]]})
    api.call("nodeConsequenceList", {"nodes": [resources.machine]})
    api.call("nodeBulkUpdate", {"nodes": ["camera"], "delete": True})
    api.call("groupUpdate", {"description": "all printers"})
    api.call("serverUpdate", {"ignore": ["tag:lab"]})
    api.call("routeUpdate", {"masquerade": False})
    api.call("nameUpdate", {"to": ["192.168.7.40"]})
    api.call("webhookUpdate", {"rotateSecret": True})
    api.call("webhookTest")
    api.call("domainUpdate", {"servers": ["192.168.7.54"]})
    api.call("vrouterUpdate", {"draining": True})

    def cancel_new_rollout() -> bool:
        rollout = api.call("rolloutCreate", {"nodes": [resources.machine]})["id"]
        return api.with_path(rollout=rollout).send("rolloutCancel").ok

    # The machine was not installed from a package, so a rollout may end by itself.
    until("a rollout is cancelled before it ends", lambda: api.send("rolloutCancel").ok or cancel_new_rollout())


def change_policy(api: Client) -> None:
    policy = {"rules": [RULE]}
    api.call("policyConvert", {"text": '{"acls": [{"src": ["group:it"], "dst": ["*:22"]}]}', "users": True})
    api.call("policyPreview", policy)
    api.call("policyGraphPreview", policy)
    api.call("cvlanUpdate", {"flowLogs": "on"})
    assert "replay" in api.call("policyPreview", policy, replay="7d")
    api.call("policySet", policy)
    api.call("policyUpdate", {"setRules": [RULE | {"name": "web", "allow": ["tcp/80"]}], "confirmWithinSeconds": "86400"})
    api.call("policyConfirm", {})
    api.call("policySeparateRouters", {"force": True})


def change_settings(api: Client) -> None:
    api.call("pendingChangeConfirm")
    api.with_path(change=start_change(api, "temporary")).call("pendingChangeRollBack")
    settings = api.call("settingsGet")
    settings["groups"]["applied"] = {}
    api.call("settingsPlan", {"settings": settings})
    applied = api.send("settingsApply", {"settings": settings})
    assert applied.ok, applied.text
    api.call("changeRevert", {"event": event_number(applied)})


def take_over(admin: Client) -> None:
    node = {"number": "1", "name": "laptop", "machineKey": wg_key("taken machine"), "nodeKey": wg_key("taken node")}
    network = {"cvlan": "tailnet", "ipv4Cidr": "100.64.0.0/10", "nodes": [node], "policy": {}}
    api = admin.with_path(tenant=admin.call("tenantCreate", {"slug": "taken"})["id"])
    api.call("networkTakeOver", {"network": network})


def use_credentials(resources: Resources) -> None:
    api = resources.tenant
    key = api.call("apiKeyCreate", {"name": "script", "role": "readonly"})["secret"]
    assert api.send("accountGet", headers={"X-API-Key": key}).json()["name"] == "script"
    now = int(time.time())
    claims = {"iss": ISSUER, "aud": api.call("trustGet")["audience"], "sub": "deploy", "iat": now, "exp": now + 600}
    api.call("authExchange", {"tenant": "example", "trust": "ci", "subjectToken": sign_jwt(claims)})
    session = api.log_in("ann", PASSWORD, "example").session
    refreshed = api.call("authRefresh", {"refreshToken": session["refreshToken"]})
    api.call("authLogout", {"refreshToken": refreshed["refreshToken"]})


def enable_totp(user: Client) -> list[str]:
    """Returns the recovery codes."""
    secret = user.call("accountTotpSecretCreate")["secret"]
    step = int(time.time()) // 30
    digest = hmac.digest(base64.b32decode(secret), step.to_bytes(8, "big"), "sha1")
    code = (int.from_bytes(digest[digest[-1] & 15 :][:4], "big") & 0x7FFFFFFF) % 10**6
    return user.call("accountTotpEnable", {"password": PASSWORD, "secret": secret, "code": f"{code:06}"})["recoveryCodes"]


def change_accounts(admin: Client, api: Client, tenant: str, scoped: Callable[[str], str]) -> None:
    """`scoped` turns the name of a tenant's operation into the one to call."""

    def log_in(**code: str) -> Client:
        return admin.log_in("example", PASSWORD, tenant, **code)

    log_in().call("accountPasswordChange", {"oldPassword": PASSWORD, "newPassword": PASSWORD.upper()})
    api.call(scoped("userInvite"), {"expiresInSeconds": "600"})
    api.call(scoped("userInvitationDelete"))
    secret = api.call(scoped("userInvite"), {})["link"].partition("secret=")[2]
    api.call("authInvitationOpen", {"secret": secret})
    api.call("authInvitationAccept", {"secret": secret, "password": PASSWORD})
    api.call(scoped("userPasswordReset"), {"password": PASSWORD})
    codes = enable_totp(log_in())
    log_in(code=codes[0]).call("accountTotpDisable", {"password": PASSWORD, "code": codes[1]})
    enable_totp(log_in())
    api.call(scoped("userTotpReset"))
    if tenant:
        api.call("userSessionsEnd")
        api.call("userFileRead", {"text": "email\nbob@example.com\n"})
    api.call(scoped("totpRequirementSet"), {"roles": []})
    api.call(scoped("providerUpdate"), {"lifetimeDays": 7})
    api.call(scoped("providerSync"), {"users": [{"externalName": "bob"}], "dryRun": True})
    api.call(scoped("userUpdate"), {"role": "auditor"})
    api.call(scoped("userLink"), {"provider": "example", "subject": "1"})
    for name in ("userDelete", "userErase", "providerDelete", "apiKeyDelete"):
        api.call(scoped(name))


def delete_all(resources: Resources) -> None:
    api = resources.tenant
    base = {"revision": api.call("policyGet")["revision"]}
    api.call("policySet", {"rules": [], "routers": "separate", "base": base})
    resources.owner.call("ownNodeDelete")
    for noun in ("zone", "name", "domain", "route", "node", "group", "token", "trust", "webhook", "gateway", "vrouter", "relay"):
        api.call(f"{noun}Delete")
    api.with_path(node=resources.machine).call("nodeDelete")
    api.call("cvlanDelete")
    api.with_path(tenant=api.call("tenantCreate", {"slug": "empty"})["id"]).call("tenantDelete")


def change_cluster(admin: Client, programs: Programs) -> None:
    """Runs last, because a new cluster key ends all sessions."""
    admin.call("checkpointCreate")
    admin.call("logVerify")
    programs.start_member("second", admin.call("memberCreate", {"name": "second"})["joinToken"])
    second = admin.with_path(member="second")
    second.call("memberUpdate", {"permanentLearner": False})
    until("the second controller is a voter", lambda: second.send("memberPromote").ok)
    until("the second controller leads", lambda: admin.send("leaderTransfer", {"to": "second"}).ok)
    until("the first controller leads", lambda: admin.send("leaderTransfer", {"to": "1"}).ok)
    second.call("memberDelete")
    admin.call("clusterReadmit", {"all": True})
    # The open connection outlives the certificate that it was verified with.
    admin.call("caRotate")
    admin.call("caRetire", {"force": True})
    admin.call("clusterKeyRotate")
