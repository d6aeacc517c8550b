"""One cluster's life, with every API operation that changes something.

Each chapter takes a test with these members:
  clusters   the clusters that take each step
  do         sends an operation, which must succeed unless `refused` names a status
  until      waits for an answer
  survey     marks a quiet moment, at which everything can be compared
"""

import secrets

KEY = secrets.token_hex(32)
MIB = 1 << 20
UNIT = 23 * MIB // 4
DAY_S = 86_400


def stripes(cluster):
    return cluster.stripes


def disk(path):
    return lambda cluster: next(it["id"] for it in cluster.get("list_disks") if it["path"].endswith(path))


def is_healthy(volume):
    return volume["health"]["state"] == "healthy" and all(it["voter"] for it in volume["replicas"])


def write(test, byte):
    """Every request spans the border of two units."""
    for cluster in test.clusters:
        client, data = cluster.connect("db"), bytes([byte]) * (MIB // 2)
        for offset in range(UNIT - MIB // 4, 4 * UNIT, UNIT):
            client.pwrite(data, offset)
            assert client.pread(len(data), offset) == data
        client.trim(MIB // 8, UNIT - MIB // 16)
        client.flush()
        client.shutdown()


def delete(test, volume):
    test.do("delete_volume", volume)
    test.until(lambda volumes: all(it["name"] != volume for it in volumes), "list_volumes")


def volumes(test):
    test.do("set_defaults", min_replicas=2)
    for _ in range(2):
        test.do("create_volume", name="db", size_bytes=24 * MIB, replicas=3, stripes=stripes)
        test.until(is_healthy, "show_volume", "db")
    test.do("create_volume", name="db", size_bytes=MIB, stripes=stripes, refused=409)
    test.do("label_volume", "db", labels={"tier": "gold"})
    test.do("set_qos", "db", max_iops=50_000, weight=200)
    test.do("set_placement", "db", local=True)
    test.do("set_replicas", "db", replicas=3, min_replicas=1)
    test.do("set_deletion_protection", "db", enabled=True)
    test.do("delete_volume", "db", refused=409)
    test.do("set_deletion_protection", "db", enabled=False)
    test.do("share_volume", "db", node="node2")
    test.do("relay_volume", "db", node="node3", relays=True)
    test.do("move_volume", "db", node="node1")
    test.do("release_volume", "db", node="node3")
    test.do("detach_volume", "db")
    test.do("attach_volume", "db", node="node1")
    test.do("resize_volume", "db", size_bytes=32 * MIB)
    write(test, 1)
    test.until(is_healthy, "show_volume", "db")
    test.do("verify_volume", "db")
    test.do("scrub_volume", "db")
    test.until(lambda it: (it.get("scrub") or {}).get("age_s") is not None, "show_volume", "db")
    test.do("create_snapshot", "db", name="first")
    test.do("recover_volume", "db", refused=400)
    test.do("resolve_volume", "db", ended=True, refused=409)
    for operation in ("adopt_volume", "adopt_orphan"):
        test.do(operation, "db", refused=409)


def snapshots(test):
    write(test, 2)
    test.do("attach_snapshot", "db@first", node="node1")
    test.do("detach_snapshot", "db@first")
    test.do("create_volume", name="clone", size_bytes=32 * MIB, source={"snapshot": "db@first"})
    test.until(is_healthy, "show_volume", "clone")
    test.do("attach_volume", "clone", node="node1")
    test.do("create_snapshot_group", name="both", volumes=["db", "clone"])
    test.do("set_schedule", "db", name="monthly", interval_s=30 * DAY_S, keep=1)
    test.do("delete_schedule", "db", "monthly")
    test.do("put_schedule", "snapshot", volume="db", name="rare", interval_s=30 * DAY_S, keep=1)
    test.survey()
    test.do("remove_schedule", "snapshot", "rare", volume="db")
    test.do("delete_snapshot_group", "both")
    test.do("detach_volume", "clone")
    delete(test, "clone")
    test.do("detach_volume", "db")
    test.do("revert_snapshot", "db@first")
    test.do("attach_volume", "db", node="node1")


def provisioning(test):
    test.do("set_defaults", overcommit_percent=100)
    test.do("create_volume", name="huge", size_bytes=64 << 40, stripes=stripes, refused=409)
    test.do("set_defaults", overcommit_percent=0)
    test.do("create_volume", name="kept", size_bytes=12 * MIB, stripes=stripes, spread_group="pg", reserve=True)
    test.until(is_healthy, "show_volume", "kept")
    test.do("resize_volume", "kept", size_bytes=24 * MIB)
    for dry_run in (True, False):
        test.do("change_settings", "kept", labels={"tier": "gold"}, qos={"weight": 200}, dry_run=dry_run)
    test.do("change_settings", "kept", local=True, min_replicas=7, refused=400)
    test.do("set_placement", "kept", spread_group="none", reserve=False)
    test.do("set_placement", "kept", spread_group="a b", refused=400)
    test.do("set_placement", "kept", spread_group="other", reserve=True)
    delete(test, "kept")


def backups(test, previews=True):
    def has_ended(transfers):
        return all(it["kind"] != "restore" for it in transfers)

    test.do("add_backup_target", name="vault", url=lambda it: "file://" + it.directory("vault"), key=KEY)
    test.do("create_backup", "vault", sources=["db@first"])
    test.until(lambda stored: stored and stored[0]["backups"], "list_stored_volumes", "vault")
    test.do("verify_backup", "vault", "db@first")
    test.do("verify_stored", "vault")
    if previews:
        test.do("preview_restore", "vault", source="db", name="restored", stripes=stripes)
    test.do("restore_volume", "vault", source="db", name="restored", stripes=stripes)
    test.until(has_ended, "list_transfers")
    test.do("attach_volume", "restored", node="node1")
    test.survey()
    test.do("detach_volume", "restored")
    delete(test, "restored")
    test.do("start_drill", "db", "vault")
    test.do("cancel_drill", "db", "vault")
    test.do("protect_volume", "db", target="vault", keep_s=DAY_S)
    test.until(lambda it: it["state"] == "current", "show_protection", "db")
    test.do("show_protection", "db")
    test.do("restore_volume", "vault", source="db", name="standby", standby=True, stripes=stripes)
    test.do("unprotect_volume", "db")
    test.do("promote_standby", "standby", accept_data_loss=True)
    # The target learns the new owner's name within seconds, but not after a deletion.
    test.until(lambda stored: stored[0]["settings"]["name"] == "standby", "list_stored_volumes", "vault")
    delete(test, "standby")
    test.do("set_backup_schedule", "db", name="monthly", target="vault", interval_s=30 * DAY_S, keep=1)
    test.do("delete_backup_schedule", "db", "monthly")
    test.do("delete_backup", "vault", "db@first")
    test.do("purge_stored_volume", "vault", id=lambda it: it.get("show_volume", "db")["id"], refused=409)
    test.do("collect_garbage", "vault")
    test.do("remove_backup_target", "vault")
    test.do("delete_snapshot", "db@first")


def trash(test):
    test.do("create_volume", name="old", size_bytes=24 * MIB, replicas=3, stripes=stripes)
    test.until(is_healthy, "show_volume", "old")
    test.do("trash_volume", "old", keep_s=DAY_S)
    test.do("list_deleted_volumes")
    test.do("undelete_volume", "old", name="older")
    test.do("trash_volume", "older", keep_s=DAY_S)
    test.do("purge_deleted_volume", "older")
    test.until(lambda volumes: len(volumes) == 1, "list_volumes")


def disks(test):
    old = disk("node2/disk")
    test.do("tag_disk", old, add=["fast"])
    test.do("set_disk_limits", old, nearly_full=98, full=99)
    test.do("remove_disk", old, refused=409)
    test.do("rebalance", preview=True)
    test.do("drain_disk", old)
    test.do("cancel_disk_drain", old)
    test.do("add_disk", node="node2", path=lambda it: it.directory("added"))
    test.do("preview_disk_drain", old)
    test.do("drain_disk", old)
    test.until(lambda disks: any(it["tags"] and it["replicas"] == 0 for it in disks), "list_disks")
    test.do("remove_disk", old)
    test.until(is_healthy, "show_volume", "db")


def security(test):
    test.do("raise_level")
    test.do("secure_cluster")
    test.until(lambda it: it["secure"], "show_security")
    test.do("create_token", name="viewer", role="viewer")
    test.do("create_client", name="app", volumes=["db"])
    test.do("revoke_client", "app")
    test.do("revoke_token", "viewer")
    test.do("rewrap")
    test.do("rotate_keys")


def nodes(test):
    test.do("join_cluster", seed=lambda it: it.get("list_nodes")[0]["peer"], refused=409)
    test.do("tag_node", "node3", add=["old"])
    test.do("set_duty", "node3", duty="cordoned")
    test.do("set_scheduling_state", "node3", duty="full")
    test.do("remove_node", "node3", refused=409)
    test.survey()
    for cluster in test.clusters:
        cluster.kill_third_node()
    write(test, 3)
    test.until(lambda db: not any(it["voter"] for it in db["replicas"] if it["node"] == "node3"), "show_volume", "db")
    test.survey()
    test.do("remove_node", "node3", force="true")
    test.do("forget_node", lambda it: it.get("list_removed_nodes")[0]["id"])


CHAPTERS = [volumes, snapshots, provisioning, backups, trash, disks, nodes, security]
