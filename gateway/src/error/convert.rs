//! Failures as Pingora's errors, which its phases return, and what else becomes a failure.

use piko_wire::framing::BadFraming;
use pingora_error::{Error, ErrorSource, ErrorType};

use super::Failure;

impl Failure {
    /// As Pingora's error, to leave a filter with. Found again by [`Failure::of`].
    pub(crate) fn into_error(self) -> Box<Error> {
        let reply = self.reply();
        Error::explain(ErrorType::CustomCode(reply.code, reply.status.as_u16()), reply.message)
    }

    /// Which failure an error of Pingora's stands for.
    pub(crate) fn of(error: &Error) -> Failure {
        if let ErrorType::CustomCode(code, _) = error.etype() {
            let known = Failure::ALL.into_iter().find(|failure| failure.reply().code == *code);
            return known.unwrap_or(Failure::Internal);
        }
        match error.esource() {
            ErrorSource::Upstream => match error.etype() {
                ErrorType::ReadTimedout | ErrorType::WriteTimedout | ErrorType::ConnectTimedout => {
                    Failure::Timeout
                }
                _ => Failure::Unreachable,
            },
            ErrorSource::Downstream => match error.etype() {
                ErrorType::WriteError | ErrorType::ReadError | ErrorType::ConnectionClosed => {
                    Failure::ClientClosed
                }
                ErrorType::WriteTimedout => Failure::ClientStalled,
                ErrorType::ReadTimedout => Failure::RequestTimeout,
                _ => Failure::BadRequest,
            },
            ErrorSource::Internal | ErrorSource::Unset => Failure::Internal,
        }
    }
}

impl From<BadFraming> for Failure {
    fn from(bad: BadFraming) -> Failure {
        match bad {
            BadFraming::Length => Failure::BadRequest,
            BadFraming::UpgradeWithBody => Failure::UpgradeWithBody,
            BadFraming::UpgradeBodyTooLarge => Failure::UpgradeBodyTooLarge,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_failure_is_found_again_by_its_code() {
        for failure in Failure::ALL {
            assert_eq!(Failure::of(&failure.into_error()), failure);
        }
    }

    /// A client that leaves was counted as one that sent nonsense.
    #[test]
    fn clients_that_leave_are_no_bad_requests() {
        let down = |kind| Failure::of(&Error::new(kind).into_down());
        for kind in [ErrorType::ReadError, ErrorType::WriteError, ErrorType::ConnectionClosed] {
            assert_eq!(down(kind), Failure::ClientClosed);
        }
        assert_eq!(down(ErrorType::WriteTimedout), Failure::ClientStalled);
        assert_eq!(down(ErrorType::ReadTimedout), Failure::RequestTimeout);
        assert_eq!(down(ErrorType::InvalidHTTPHeader), Failure::BadRequest);
    }
}
