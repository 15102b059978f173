//! Converts other errors into faults, and faults into other errors.
//!
//! Rust's rules of coherence allow only one direction for each boxed error, since every type already converts
//! into itself. `Box<dyn Error>` converts into a fault, and a fault into `Box<dyn Error + Send + Sync>`.
//! [`Fault::of`] and [`Fault::into_error`] serve the two other cases.

use std::error::Error;

use thiserror::Error;

use crate::demand::device::DeviceLost;
use crate::exit::Fault;

/// A fault as an ordinary error. Its source carries what its text does not say.
#[derive(Debug, Error)]
#[error("{text}")]
struct FaultError {
    text: String,
    #[source]
    mark: Option<Mark>,
}

#[derive(Debug, Error)]
enum Mark {
    #[error("no further attempt can succeed")]
    Permanent,
    #[error("the device is lost")]
    LostDevice,
}

impl Fault {
    /// Creates a fault from an error and its causes. `?` does this for every error but a
    /// `Box<dyn Error + Send + Sync>`.
    ///
    /// # Examples
    /// ```
    /// use mobula_actors::Fault;
    ///
    /// fn port(text: &str) -> Result<u16, Box<dyn std::error::Error + Send + Sync>> {
    ///     Ok(text.parse()?)
    /// }
    /// let fault = port("http").map_err(|error| Fault::of(&*error)).unwrap_err();
    /// assert_eq!(fault.to_string(), "invalid digit found in string");
    /// ```
    #[must_use]
    pub fn of(error: &dyn Error) -> Self {
        let mut fault = Self::new(error.to_string());
        for cause in std::iter::successors(error.source(), |cause| (*cause).source()) {
            match cause.downcast_ref() {
                Some(Mark::Permanent) => fault.is_permanent = true,
                Some(Mark::LostDevice) => fault.lost_device = true,
                None => fault.add_cause(cause),
            }
        }
        fault
    }

    /// Converts the fault into an ordinary error. `?` does this for `anyhow::Error` and
    /// `Box<dyn Error + Send + Sync>`, but cannot do it for `Box<dyn Error>`.
    ///
    /// # Examples
    /// ```
    /// use mobula_actors::Fault;
    ///
    /// fn run(outcome: Result<u32, Fault>) -> Result<u32, Box<dyn std::error::Error>> {
    ///     Ok(outcome.map_err(Fault::into_error)?)
    /// }
    /// assert_eq!(run(Err("no stock".into())).unwrap_err().to_string(), "no stock");
    /// ```
    #[must_use]
    pub fn into_error(self) -> impl Error + Send + Sync + 'static {
        let mark = if self.lost_device {
            Some(Mark::LostDevice)
        } else {
            self.is_permanent.then_some(Mark::Permanent)
        };
        FaultError { text: self.text, mark }
    }

    fn add_cause(&mut self, cause: &(dyn Error + 'static)) {
        // Many errors already end with the text of their source.
        let suffix = format!(": {cause}");
        if !self.text.contains(&suffix) {
            self.text.push_str(&suffix);
        }
        self.lost_device |= cause.is::<DeviceLost>();
    }
}

/// Converts any error, an `anyhow::Error`, a `Box<dyn Error>`, or a text.
impl<'a, E: Into<Box<dyn Error + 'a>>> From<E> for Fault {
    fn from(error: E) -> Self {
        Self::of(&*error.into())
    }
}

impl From<Fault> for Box<dyn Error + Send + Sync> {
    fn from(fault: Fault) -> Self {
        Box::new(fault.into_error())
    }
}

impl From<Fault> for anyhow::Error {
    fn from(fault: Fault) -> Self {
        Self::new(fault.into_error())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use anyhow::Context;

    use super::*;
    use crate::exit::Exit;

    #[test]
    fn texts_and_the_errors_of_other_libraries_become_faults() {
        let parsed = "x".parse::<u8>().context("the port");
        let boxed: Box<dyn Error> = "no route".into();
        let faults: [Fault; 4] = [
            "no stock".into(),
            format!("order {}", 7).into(),
            parsed.unwrap_err().into(),
            boxed.into(),
        ];
        let texts = ["no stock", "order 7", "the port: invalid digit found in string", "no route"];
        assert_eq!(faults.map(|fault| fault.to_string()), texts);
    }

    #[test]
    fn an_error_that_borrows_and_stays_on_its_thread_becomes_a_fault() {
        fn converted<E: Error>(error: E) -> Fault {
            error.into()
        }
        let lock = Mutex::new(0);
        let _guard = lock.lock();
        assert!(converted(lock.try_lock().unwrap_err()).to_string().contains("would block"));
    }

    #[test]
    fn a_fault_keeps_its_marks_on_its_way_through_anyhow() {
        let passed = |fault| Fault::from(anyhow::Error::from(fault).context("order 7"));
        assert_eq!(passed(Fault::permanent("declined")), Fault::permanent("order 7: declined"));
        assert_eq!(passed(Fault::new("busy")), Fault::new("order 7: busy"));
        let lost = Fault { lost_device: true, ..Fault::new("error 700") };
        assert_eq!(passed(lost).exit(), Exit::DeviceLost("order 7: error 700".into()));
    }
}
