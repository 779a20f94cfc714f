"""The version of this package. scripts/version.sh copies it from Cargo.toml."""

VERSION = "0.2.0"
