"""Tests the Helm chart under a real kubelet, through scaling, upgrades and lost volumes."""
