#!/usr/bin/env bash
# Writes SHA256SUMS for the release in the current directory, and signs it with the SSH key in BALSA_SIGNING_KEY.
set -euo pipefail
sha256sum CHANGELOG.md balsa* etcd* > SHA256SUMS
if [ -z "${BALSA_SIGNING_KEY:-}" ]; then
  echo "SHA256SUMS is not signed: for a release, set BALSA_SIGNING_KEY to the file of a private SSH key" >&2
  exit 0
fi
public=$(ssh-keygen -y -f "$BALSA_SIGNING_KEY" | cut -d ' ' -f 1,2)
echo "balsa $public" > allowed_signers
ssh-keygen -q -Y sign -n file -f "$BALSA_SIGNING_KEY" < SHA256SUMS > SHA256SUMS.sig
