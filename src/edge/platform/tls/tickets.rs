//! Session tickets. Clients keep them, only this server can read them, and it can invalidate all of them at
//! once.

use std::sync::{Arc, PoisonError, RwLock};

use rustls::Error;
use rustls::crypto::aws_lc_rs::Ticketer;
use rustls::server::ProducesTickets;

/// Issues session tickets and reads them.
#[derive(Debug)]
pub(super) struct SessionTickets(RwLock<Arc<dyn ProducesTickets>>);

impl SessionTickets {
    /// Begins with new keys.
    ///
    /// # Errors
    /// The system has no random numbers.
    pub(super) fn new() -> Result<SessionTickets, Error> {
        Ok(SessionTickets(RwLock::new(Ticketer::new()?)))
    }

    /// Invalidates all tickets, so that clients present their certificates again. Without random numbers the
    /// tickets stay valid, which is safe because each resumed session is checked anyway.
    pub(super) fn forget(&self) {
        if let Ok(fresh) = Ticketer::new() {
            *self.0.write().unwrap_or_else(PoisonError::into_inner) = fresh;
        }
    }

    /// The ticket encrypter with the current keys.
    fn current(&self) -> Arc<dyn ProducesTickets> {
        Arc::clone(&self.0.read().unwrap_or_else(PoisonError::into_inner))
    }
}

impl ProducesTickets for SessionTickets {
    fn enabled(&self) -> bool {
        true
    }

    fn lifetime(&self) -> u32 {
        self.current().lifetime()
    }

    fn encrypt(&self, plain: &[u8]) -> Option<Vec<u8>> {
        self.current().encrypt(plain)
    }

    fn decrypt(&self, cipher: &[u8]) -> Option<Vec<u8>> {
        self.current().decrypt(cipher)
    }
}

#[test]
fn what_is_forgotten_can_be_read_no_more() {
    let tickets = SessionTickets::new().expect("there is randomness");
    let ticket = tickets.encrypt(b"session").expect("is made");
    assert_eq!(tickets.decrypt(&ticket).as_deref(), Some(&b"session"[..]));
    tickets.forget();
    assert_eq!(tickets.decrypt(&ticket), None);
    let ticket = tickets.encrypt(b"next").expect("is made");
    assert_eq!(tickets.decrypt(&ticket).as_deref(), Some(&b"next"[..]));
}
