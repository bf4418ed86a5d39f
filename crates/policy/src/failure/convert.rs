//! Conversions between [`Failure`] and other error types.

use piko_body::FilterError;
use piko_wire::framing::BadFraming;
use pingora_error::{Error, ErrorSource, ErrorType};

use super::Failure;

impl Failure {
    /// Converts to a Pingora error, to return from a filter. [`Failure::of`] is the inverse.
    pub fn into_error(self) -> Box<Error> {
        let reply = self.reply();
        Error::explain(ErrorType::CustomCode(reply.code, reply.status.as_u16()), reply.message)
    }

    /// Classifies a Pingora error.
    pub fn of(error: &Error) -> Failure {
        if let ErrorType::CustomCode(code, _) = error.etype() {
            // `LinkOverloaded` keeps the code of `TunnelOverloaded` for compatibility, so only its message tells.
            if error
                .context
                .as_ref()
                .is_some_and(|text| text.as_str() == Failure::LinkOverloaded.reply().message)
            {
                return Failure::LinkOverloaded;
            }
            return Failure::of_code(code).unwrap_or(Failure::Internal);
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

impl From<FilterError> for Failure {
    fn from(error: FilterError) -> Failure {
        match error {
            FilterError::TooLarge => Failure::BodyTooLarge,
            FilterError::Plugin => Failure::Plugin,
            FilterError::PluginBackend => Failure::PluginBackend,
            FilterError::Internal => Failure::Internal,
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
    fn failures_round_trip_through_pingora_errors() {
        for failure in Failure::ALL.iter().copied() {
            assert_eq!(Failure::of(&failure.into_error()), failure);
        }
    }

    #[test]
    fn client_disconnects_are_not_bad_requests() {
        let down = |kind| Failure::of(&Error::new(kind).into_down());
        for kind in [ErrorType::ReadError, ErrorType::WriteError, ErrorType::ConnectionClosed] {
            assert_eq!(down(kind), Failure::ClientClosed);
        }
        assert_eq!(down(ErrorType::WriteTimedout), Failure::ClientStalled);
        assert_eq!(down(ErrorType::ReadTimedout), Failure::RequestTimeout);
        assert_eq!(down(ErrorType::InvalidHTTPHeader), Failure::BadRequest);
    }
}
