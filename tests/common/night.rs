//! Lets a test run fewer cases in `make test` than in `make night`.

/// Returns the second value if the variable `NIGHT` is set.
pub fn or_at_night<T>(usual: T, at_night: T) -> T {
    if std::env::var_os("NIGHT").is_some() { at_night } else { usual }
}
