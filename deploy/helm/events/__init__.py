"""Tests the Helm chart under a real kubelet, through scaling, upgrades, migrations and lost volumes."""
