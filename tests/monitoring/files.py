"""Reads the alert rules and the dashboard, and checks them against the documentation."""

import json
import re
from pathlib import Path

import yaml

ROOT = Path(__file__).resolve().parents[2]
RULES = yaml.safe_load((ROOT / "deploy/chart/files/alerts.yaml").read_text())
ALERTS = [rule for group in RULES["groups"] for rule in group["rules"]]
DASHBOARD = json.loads((ROOT / "deploy/chart/files/dashboard.json").read_text())
PANELS = [panel for panel in DASHBOARD["panels"] if panel["type"] != "row"]


def check_runbook():
    headings = re.findall(r"^#+ (Holdfast[A-Z]\w+)$", (ROOT / "docs/runbook.md").read_text(), re.M)
    assert sorted(headings) == sorted(rule["alert"] for rule in ALERTS), headings
    manual = (ROOT / "docs/monitoring.md").read_text()
    for rule in ALERTS:
        link = f"runbook.md#{rule['alert'].lower()}"
        assert rule["annotations"]["runbook_url"].endswith("/" + link), rule
        row = f"({link}) | {rule['labels']['severity']} | {rule.get('for', '0s')} |"
        assert row in manual, f"docs/monitoring.md lacks {row}"


def check_dashboard():
    ids = [panel["id"] for panel in DASHBOARD["panels"]]
    assert len(ids) == len(set(ids)), ids
    covered = set()
    for panel in DASHBOARD["panels"]:
        x, y, width, height = (panel["gridPos"][key] for key in "xywh")
        cells = {(x + right, y + down) for right in range(width) for down in range(height)}
        assert cells and x + width <= 24 and not cells & covered, f"{panel['title']} overlaps"
        covered |= cells
    declared = {variable["name"] for variable in DASHBOARD["templating"]["list"]}
    used = set(re.findall(r"\$\{?([a-z]\w*)", json.dumps(DASHBOARD)))
    assert used == declared, (used, declared)
    for panel in PANELS:
        assert panel["datasource"]["uid"] == "${datasource}", panel["title"]
        assert len({target["refId"] for target in panel["targets"]}) == len(panel["targets"]) > 0


if __name__ == "__main__":
    check_runbook()
    check_dashboard()
