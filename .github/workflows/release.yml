name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  TESTED_IMAGE: e2e.local/anvilmq:e2e  # The image that `make e2e-images` builds and runs.
  CLUSTER_BUILD_FLAGS: >-
    --label=org.opencontainers.image.source=${{ github.server_url }}/${{ github.repository }}
    --label=org.opencontainers.image.revision=${{ github.sha }}

jobs:
  test:
    uses: ./.github/workflows/test.yml

  arm-image:
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 60
    steps:
    - uses: actions/checkout@v5
    - uses: actions/setup-python@v6
      with:
        python-version-file: .python-version
    - name: Build and test the image
      run: |
        make e2e-images PYTHON=python ARGS="-k test_run.py"
        mkdir -p build
        docker save --output build/arm64.tar "$TESTED_IMAGE"
    - uses: actions/upload-artifact@v6
      with:
        name: arm-image
        path: build/arm64.tar
        if-no-files-found: error

  publish:
    needs: [test, arm-image]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: write
      packages: write
    steps:
    - uses: actions/checkout@v5
      with:
        fetch-depth: 0
    - uses: actions/setup-python@v6
      with:
        python-version-file: .python-version
    - uses: actions/setup-node@v5
      with:
        node-version: 26
    - uses: mamba-org/setup-micromamba@v3
    - name: Check that the tag matches the version
      run: |
        version=$(python -c 'import tomllib; print(tomllib.load(open("pyproject.toml", "rb"))["project"]["version"])')
        if [ "$GITHUB_REF_NAME" != "v$version" ]; then
          echo "::error::The tag must be v$version, which is the version in pyproject.toml."
          exit 1
        fi
        echo "VERSION=$version" >> "$GITHUB_ENV"
        echo "REGISTRY=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" >> "$GITHUB_ENV"
    - name: Build and verify the artifacts
      run: |
        make release PYTHON=python REGISTRY="$REGISTRY"
        make release-cluster ARGS="-k release_files"
        make docs
    - uses: actions/upload-pages-artifact@v5
      with:
        path: build/docs
    - uses: actions/download-artifact@v7
      with:
        name: arm-image
        path: build
    - uses: docker/login-action@v4
      with:
        registry: ghcr.io
        username: ${{ github.actor }}
        password: ${{ github.token }}
    - name: Push the tested images without rebuilding them
      run: |
        image="$REGISTRY/anvilmq:$VERSION"
        docker load --input "dist/anvilmq-image-$VERSION-amd64.tar"
        docker tag "$image" "$image-amd64"
        docker load --input build/arm64.tar
        docker tag "$TESTED_IMAGE" "$image-arm64"
        docker push "$image-amd64"
        docker push "$image-arm64"
        docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
    - name: Add the arm64 image to the release files
      run: |
        image="$REGISTRY/anvilmq:$VERSION"
        archive="anvilmq-image-$VERSION-arm64.tar"
        docker tag "$image-arm64" "$image"
        docker save --output "dist/$archive" "$image"
        cd dist && sha256sum "$archive" >> SHA256SUMS
    - name: Push the chart
      env:
        GH_TOKEN: ${{ github.token }}
      run: |
        helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
        helm push dist/anvilmq-chart-*.tgz "oci://$REGISTRY/charts"
    - name: Create the release
      env:
        GH_TOKEN: ${{ github.token }}
      run: |
        awk -v version="$VERSION" '/^## / { selected = ($2 == version); next } selected' CHANGELOG.md > build/notes.md
        gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --title "AnvilMQ $VERSION" --notes-file build/notes.md

  manual:
    needs: publish
    runs-on: ubuntu-24.04
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    steps:
    - id: deployment
      uses: actions/deploy-pages@v5
