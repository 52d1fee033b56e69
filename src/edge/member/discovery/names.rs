//! Asks the system's name servers for SRV records, which the standard library cannot do.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs, UdpSocket};
use std::time::Duration;

use etchd_platform::net::{Deadline, DeadlineStream, is_over, reason};
use etchd_platform::os::clock::Clock;
use etchd_protocol::wire::dns::{self, Answer, Service, Settings};
use etchd_stdx::limits::discovery::DATAGRAM_BYTES_MAX;

const PORT: u16 = 53;

/// The services that the records of a name describe. There is at least one.
///
/// # Errors
/// There is none, or no server gave a usable answer. The texts are those of Go.
pub(super) fn services(name: &str) -> Result<Vec<Service>, String> {
    // A machine without this file has a name server of its own.
    let settings = Settings::read(&fs::read_to_string("/etc/resolv.conf").unwrap_or_default());
    let mut failed = format!("lookup {name}: no such host");
    for whole in settings.names(name) {
        match ask_all(&settings, &whole) {
            Ok(services) => return Ok(services),
            Err((server, why)) => failed = format!("lookup {name} on {server}: {why}"),
        }
    }
    Err(failed)
}

/// Asks the servers for one complete name until one of them knows it. The error has the last server and
/// its fault.
fn ask_all(settings: &Settings, name: &str) -> Result<Vec<Service>, (String, String)> {
    let mut failed = None;
    for server in settings.servers.iter().cycle().take(settings.servers.len() * settings.attempts as usize) {
        let why = match ask(settings, server, name) {
            Ok(Answer::Services(services)) => return Ok(services),
            Ok(Answer::None) => return Err((server.clone(), "no such host".to_owned())),
            Ok(Answer::Failed(why)) => why.to_owned(),
            Ok(Answer::Truncated | Answer::Foreign) => "no answer from DNS server".to_owned(),
            Err(error) if is_over(&error) => "i/o timeout".to_owned(),
            Err(error) => reason(&error),
        };
        failed = Some((server.clone(), why));
    }
    Err(failed.expect("there is a server and an attempt"))
}

fn ask(settings: &Settings, server: &str, name: &str) -> io::Result<Answer> {
    // The address may have a suffix with the name of a network interface, as link-local addresses do, so that
    // it is not parsed here.
    let server = (server, PORT).to_socket_addrs()?.next().ok_or(io::ErrorKind::InvalidInput)?;
    // The number is random, so only somebody who sees the question can forge an answer.
    let number = Clock.entropy_u64() as u16;
    let Some(question) = dns::ask(number, name) else { return Ok(Answer::None) };
    if !settings.uses_tcp {
        let answer = ask_by_datagram(server, &question, settings.timeout, |message| {
            dns::read_answer(number, name, message, true)
        })?;
        if answer != Answer::Truncated {
            return Ok(answer);
        }
    }
    let message = ask_by_stream(server, &question, settings.timeout)?;
    Ok(dns::read_answer(number, name, &message, false))
}

/// Asks by UDP and gives the first answer that belongs to this question.
fn ask_by_datagram(
    server: SocketAddr,
    question: &[u8],
    timeout: Duration,
    read: impl Fn(&[u8]) -> Answer,
) -> io::Result<Answer> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(server)?;
    socket.send(question)?;
    let end = Deadline::after(timeout);
    let mut message = [0; DATAGRAM_BYTES_MAX as usize];
    loop {
        let length =
            end.wait(|rest| socket.set_read_timeout(Some(rest)).and_then(|()| socket.recv(&mut message)))?;
        match read(&message[..length]) {
            // The message answers an earlier question or is forged.
            Answer::Foreign => {}
            answer => return Ok(answer),
        }
    }
}

/// Asks by TCP, where each message follows its length (RFC 1035, section 4.2.2).
fn ask_by_stream(server: SocketAddr, question: &[u8], timeout: Duration) -> io::Result<Vec<u8>> {
    let end = Deadline::after(timeout);
    let mut server = DeadlineStream { stream: TcpStream::connect_timeout(&server, timeout)?, end };
    let length = u16::try_from(question.len()).expect("a question is short");
    server.write_all(&[&length.to_be_bytes(), question].concat())?;
    let mut length = [0; 2];
    server.read_exact(&mut length)?;
    let mut message = vec![0; usize::from(u16::from_be_bytes(length))];
    server.read_exact(&mut message)?;
    Ok(message)
}
