//! The shop's connection. Each request must be answered, and a refusal needs a reason.

use ringway_protocol::greeting::Greet;
use ringway_protocol::{Code, Frame, HEADER_BYTES, Header, Reply, Request, Split, frame};

use crate::{Checked, Host};

/// A received frame that is a valid reply.
pub struct Answer(Header, Vec<u8>);

impl Answer {
    pub fn reply(&self) -> Reply<'_> {
        Reply::decode(Frame { header: self.0, body: &self.1 }).expect("the server's reply is valid")
    }

    pub fn unexpected<T>(&self) -> Checked<T> {
        Err(format!("the reply of kind {:#x} is {:?}", self.0.kind, self.reply()))
    }
}

pub struct Link<'a> {
    pub host: &'a mut dyn Host,
    /// Whether the disk may be full. A slow disk can cause `Overloaded` at any time.
    pub may_be_full: bool,
    pub refusals: u64,
}

impl Link<'_> {
    pub fn connect(&mut self) -> Checked {
        self.host.connect()?;
        self.demand(Request::Greet(Greet::new(b""))).map(drop)
    }

    /// Sends a request that the server must never refuse.
    pub fn demand(&mut self, request: Request<'_>) -> Checked<Answer> {
        let answer = self.exchange(&encoded(request), 1)?.remove(0);
        if answer.0.code == 0 { Ok(answer) } else { answer.unexpected() }
    }

    /// Sends a request. Returns `None` if the server has no room for it.
    pub fn ask(&mut self, request: Request<'_>) -> Checked<Option<Answer>> {
        let answer = self.exchange(&encoded(request), 1)?.remove(0);
        Ok((!self.lacks_room(&answer)?).then_some(answer))
    }

    /// Returns true for a refusal that is allowed, and fails for any other.
    pub fn lacks_room(&mut self, answer: &Answer) -> Checked<bool> {
        match Code::from_number(answer.0.code) {
            Some(Code::Ok) => return Ok(false),
            Some(Code::Overloaded) => {}
            Some(Code::ResourceExhausted) if self.may_be_full => {}
            _ => return answer.unexpected(),
        }
        self.refusals += 1;
        Ok(true)
    }

    /// Sends requests with the numbers from 0 on, and returns their replies in this order.
    pub fn exchange(&mut self, requests: &[u8], count: usize) -> Checked<Vec<Answer>> {
        self.host.send(requests)?;
        let (mut bytes, mut read, mut answers) = (Vec::new(), 0, Vec::new());
        while answers.len() < count {
            match frame::split(&bytes[read..], usize::MAX).map_err(|why| format!("{why:?}"))? {
                Split::Frame(Frame { header, body }) => {
                    read += HEADER_BYTES + body.len();
                    answers.push(Answer(header, body.to_vec()));
                }
                Split::NeedMore(_) => self.host.receive(&mut bytes).map_err(|why| {
                    format!("a request of kind {} is not answered: {why}", requests[4])
                })?,
            }
        }
        answers.sort_by_key(|answer| answer.0.request);
        Ok(answers)
    }
}

pub fn encoded(request: Request<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    request.encode(0, 0, &mut bytes);
    bytes
}
