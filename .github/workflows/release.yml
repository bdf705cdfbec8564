name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yml

  publish:
    needs: test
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
        python-version: "3.13"
    - uses: actions/setup-node@v5
      with:
        node-version: 22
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
    - uses: actions/upload-pages-artifact@v4
      with:
        path: build/docs
    - uses: docker/setup-qemu-action@v3
    - uses: docker/login-action@v3
      with:
        registry: ghcr.io
        username: ${{ github.actor }}
        password: ${{ github.token }}
    - name: Push the image
      env:
        IMAGES: anvilmq
        ARCHITECTURES: amd64 arm64
      run: >-
        images/push.sh "$REGISTRY" "$VERSION"
        --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
        --label "org.opencontainers.image.revision=$GITHUB_SHA"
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
      uses: actions/deploy-pages@v4
