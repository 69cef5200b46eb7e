# When a maintainer publishes a release: verifies its files, and pushes the images and the Helm chart to the registry of
# this repository.
name: Publish

on:
  release:
    types: [published]

permissions:
  contents: read
  packages: write
  # The signature of the image is bound to this workflow, and needs no stored key.
  id-token: write

defaults:
  run:
    shell: bash

jobs:
  push:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    env:
      GH_REPO: ${{ github.repository }}
      GH_TOKEN: ${{ github.token }}
      TAG: ${{ github.event.release.tag_name }}
    steps:
      - name: Download and verify the files
        env:
          KEY: ${{ secrets.BALSA_SIGNING_KEY }}
        run: |
          gh release download "$TAG"
          # Whoever can replace the files can also replace allowed_signers, so the public key comes from the secret.
          (umask 077 && echo "${KEY:?put a private SSH key into the secret BALSA_SIGNING_KEY}" > "$RUNNER_TEMP/key")
          public=$(ssh-keygen -y -f "$RUNNER_TEMP/key" | cut -d ' ' -f 1,2)
          rm "$RUNNER_TEMP/key"
          echo "balsa $public" > allowed_signers
          ssh-keygen -Y verify -f allowed_signers -I balsa -n file -s SHA256SUMS.sig < SHA256SUMS
          for file in "balsa-$TAG"-linux-{amd64,arm64}{.oci,-shell.oci,-shell-sources}.tar "balsa-${TAG#v}.tgz"; do
            awk -v file="$file" '$2 == file' SHA256SUMS | sha256sum --check
          done
      - uses: sigstore/cosign-installer@v3
      - uses: azure/setup-helm@v5
        with:
          version: v4.2.0
      - name: Push and sign the images
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          for suffix in '' -shell; do
            version=${TAG#v}$suffix
            long=$(tar -xOf "balsa-$TAG-linux-amd64$suffix.oci.tar" index.json |
              jq -r '.manifests[1].annotations["org.opencontainers.image.ref.name"]')
            # kubeadm needs a name that ends in /etcd.
            for image in "ghcr.io/${GH_REPO,,}"{,/etcd}; do
              for arch in amd64 arm64; do
                skopeo copy "oci-archive:balsa-$TAG-linux-$arch$suffix.oci.tar:$version" "docker://$image:$version-$arch"
              done
              tags=()
              for tag in "$version" "$long"; do tags+=(--tag "$image:$tag"); done
              # The release has the source code of the shell, which the GPL demands.
              docker buildx imagetools create "${tags[@]}" \
                --annotation "index:org.opencontainers.image.url=$GITHUB_SERVER_URL/$GH_REPO/releases/tag/$TAG" \
                "$image:$version"-{amd64,arm64}
              cosign sign --yes --recursive "$image@$(skopeo inspect --format '{{.Digest}}' "docker://$image:$version")"
            done
          done
      - name: Push the chart, with that image as its default
        run: |
          version=${TAG#v}
          image=ghcr.io/${GH_REPO,,}
          tar -xzf "balsa-$version.tgz"
          sed -i "s,^  repository: balsa$,  repository: $image," balsa/values.yaml balsa/Chart.yaml
          helm package balsa --destination published
          helm template balsa "published/balsa-$version.tgz" --set insecure=true,clusterState=existing | grep -F "image: \"$image:$version\""
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          helm push "published/balsa-$version.tgz" "oci://$image/charts"
