# Builds the packages of a tag such as v1.2.3, and keeps them as artifacts of the run. It publishes nothing.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  check:
    uses: ./.github/workflows/check.yaml

  wheels:
    needs: check
    strategy:
      matrix:
        os: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with: {python-version-file: .python-version}
      - run: make release-wheels
      - name: Check that the compiled wheel has the tag's version, and a platform that PyPI accepts
        run: ls dist/quorate-"${GITHUB_REF_NAME#v}"-cp*-manylinux*.whl
      - uses: actions/upload-artifact@v7
        with:
          name: wheels-${{ matrix.os }}
          path: dist/*.whl

  image-and-chart:
    needs: check
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - run: |
          version=${GITHUB_REF_NAME#v}
          docker build --tag "quorate:$version" --file deploy/Containerfile .
          docker run --rm "quorate:$version" --version
          helm package deploy/helm --version "$version" --app-version "$version" --destination dist
          docker save --output "dist/quorate-$version-image.tar" "quorate:$version"
      - uses: actions/upload-artifact@v7
        with:
          name: image-and-chart
          path: dist/
