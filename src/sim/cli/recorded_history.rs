//! Checks histories that real clients have recorded (`make chaos`).
//!
//! A file holds the calls of one process, from its start to its end. Each line is an event. Its words are separated by
//! one space. Times are nanoseconds of a clock that all processes share:
//!
//! | line | meaning |
//! |---|---|
//! | `CALL call TIME KEY ACTION` | a client is about to make a call. `CALL` is a number, unique in this file |
//! | `CALL ok TIME ANSWER` | the call was answered |
//! | `CALL applied TIME` | the call took effect, but its answer was lost |
//! | `CALL refused TIME` | the call has no effect, now or later ("not committed", or a read without an answer) |
//! | `CALL unknown TIME` | the call has taken effect, will do so later, or never |
//!
//! `KEY` names an object, and determines its kind (`objects::kind`). `ACTION` is `read`, `pop`, `push VALUE`, `add BY`,
//! `write NEW` or `cas EXPECTED NEW`. `EXPECTED` and `ANSWER` are `-` if there is no value. A call without an end
//! counts as unknown: its process was killed. For the same reason, a last line without a newline is ignored.

use std::collections::BTreeMap;

use crate::checkers::calls::linearization_search::{HistoryCall, check};
use crate::workloads::objects::{Key, ObjectAction, ObjectKind, kind};
use crate::world::clock::Time;

/// The calls on each object, read from one or more files.
#[derive(Debug, Default)]
pub struct Histories {
    objects: BTreeMap<Key, Vec<HistoryCall>>,
    calls: usize,
}

/// The result for all histories together.
#[derive(Debug, Default)]
pub struct Judgement {
    /// How many histories were checked.
    pub histories: u64,
    /// Histories that are not linearizable. Each is truncated at the first moment at which it is wrong.
    pub wrong: Vec<(Key, Vec<HistoryCall>)>,
    /// Objects whose histories took too long to check.
    pub undecided: Vec<Key>,
}

/// An event in the file.
enum HistoryEvent {
    Call(Key, ObjectAction),
    Ok(Option<u64>),
    Applied,
    Refused,
    Unknown,
}

impl Histories {
    /// How many calls were read.
    pub fn calls(&self) -> usize {
        self.calls
    }

    /// Reads a file.
    ///
    /// # Errors
    /// A line is none of the events above, or refers to a call that has not begun or has already ended.
    pub fn read(&mut self, text: &str) -> Result<(), String> {
        let mut open = BTreeMap::new();
        let whole = text.rfind('\n').map_or("", |end| &text[..end]);
        for (number, line) in whole.lines().enumerate() {
            let problem = |what: &str| format!("line {}, \"{line}\": {what}", number + 1);
            let (call, at, event) = parse(line).ok_or_else(|| problem("this is not an event of a history"))?;
            if let HistoryEvent::Call(key, action) = event {
                if !supports(kind(key), action) {
                    return Err(problem("an object of this key has no such operation"));
                }
                if open.insert(call, (key, HistoryCall { called: at, ended: None, action, answer: None })).is_some() {
                    return Err(problem("another call has this number"));
                }
                self.calls += 1;
                continue;
            }
            let (key, call) = open.remove(&call).ok_or_else(|| problem("no such call is under way"))?;
            match event {
                HistoryEvent::Ok(answer) => {
                    self.add(key, HistoryCall { ended: Some(at), answer: Some(answer), ..call })
                }
                HistoryEvent::Applied => self.add(key, HistoryCall { ended: Some(at), ..call }),
                HistoryEvent::Unknown => self.add(key, call),
                // A call without effect cannot contradict the others.
                HistoryEvent::Refused | HistoryEvent::Call(..) => {}
            }
        }
        for (key, call) in open.into_values() {
            self.add(key, call);
        }
        Ok(())
    }

    fn add(&mut self, key: Key, call: HistoryCall) {
        // A read without an answer cannot contradict the other calls.
        if call.ended.is_some() || call.action != ObjectAction::Read {
            self.objects.entry(key).or_default().push(call);
        }
    }

    /// Checks the history of each object.
    pub fn judge(mut self) -> Judgement {
        let mut judgement = Judgement { histories: self.objects.len() as u64, ..Judgement::default() };
        for (key, history) in &mut self.objects {
            history.sort_by_key(|call| (call.called, call.ended));
            match check(*key, history) {
                Some(true) => {}
                Some(false) => judgement.wrong.push((*key, shortest_wrong_prefix(*key, history))),
                None => judgement.undecided.push(*key),
            }
        }
        judgement
    }
}

/// The shortest prefix of a history that is not linearizable.
fn shortest_wrong_prefix(key: Key, history: &[HistoryCall]) -> Vec<HistoryCall> {
    let until = |moment: Time| {
        let begun = history.iter().filter(|call| call.called <= moment);
        let known = begun.map(|call| match call.ended {
            Some(ended) if ended > moment => HistoryCall { ended: None, answer: None, ..*call },
            _ => *call,
        });
        known.collect::<Vec<_>>()
    };
    let mut ends = history.iter().filter_map(|call| call.ended).collect::<Vec<_>>();
    ends.sort_unstable();
    // A wrong history stays wrong with more calls, so the first wrong moment can be found by bisection.
    let first = ends.partition_point(|end| check(key, &until(*end)) != Some(false));
    ends.get(first).map_or_else(|| history.to_vec(), |end| until(*end))
}

fn supports(kind: ObjectKind, action: ObjectAction) -> bool {
    match action {
        ObjectAction::Read => true,
        ObjectAction::Write(_) | ObjectAction::CompareAndSet(..) => kind == ObjectKind::Register,
        ObjectAction::Add(_) => kind == ObjectKind::Counter,
        ObjectAction::Push(_) | ObjectAction::Pop => kind == ObjectKind::Queue,
    }
}

fn parse(line: &str) -> Option<(u64, Time, HistoryEvent)> {
    let number = |word: &str| word.parse::<u64>().ok();
    let value = |word: &str| if word == "-" { Some(None) } else { number(word).map(Some) };
    let words = line.split(' ').collect::<Vec<_>>();
    let (call, what, at, rest) = match words.as_slice() {
        [call, what, at, rest @ ..] => (number(call)?, *what, number(at)?, rest),
        _ => return None,
    };
    let event = match (what, rest) {
        ("call", [key, action @ ..]) => {
            let action = match action {
                ["write", new] => ObjectAction::Write(number(new)?),
                ["cas", expected, new] => ObjectAction::CompareAndSet(value(expected)?, number(new)?),
                ["add", by] => ObjectAction::Add(number(by)?),
                ["push", value] => ObjectAction::Push(number(value)?),
                ["pop"] => ObjectAction::Pop,
                ["read"] => ObjectAction::Read,
                _ => return None,
            };
            HistoryEvent::Call(number(key)?, action)
        }
        ("ok", [answer]) => HistoryEvent::Ok(value(answer)?),
        ("applied", []) => HistoryEvent::Applied,
        ("refused", []) => HistoryEvent::Refused,
        ("unknown", []) => HistoryEvent::Unknown,
        _ => return None,
    };
    Some((call, at, event))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge(files: &[&str]) -> Judgement {
        let mut histories = Histories::default();
        for file in files {
            histories.read(file).expect("a history");
        }
        histories.judge()
    }

    fn is_linearizable(files: &[&str]) -> bool {
        let judgement = judge(files);
        assert_eq!((judgement.histories, judgement.undecided.len()), (1, 0));
        judgement.wrong.is_empty()
    }

    /// One process writes a register (object 0), and then changes it with compare-and-set.
    const WRITER: &str = "0 call 10 0 write 7\n0 ok 20 -\n1 call 30 0 cas 7 8\n1 ok 40 7\n";

    #[test]
    fn a_read_of_another_process_sees_what_was_written_before() {
        assert!(is_linearizable(&[WRITER, "0 call 50 0 read\n0 ok 60 8\n"]));
        assert!(
            is_linearizable(&[WRITER, "0 call 35 0 read\n0 ok 60 7\n"]),
            "it began before the second call had ended"
        );
        assert!(!is_linearizable(&[WRITER, "0 call 50 0 read\n0 ok 60 7\n"]), "a stale read");
        assert!(!is_linearizable(&[WRITER, "0 call 50 0 read\n0 ok 60 -\n"]), "a lost write");
    }

    #[test]
    fn a_wrong_history_is_truncated_where_it_goes_wrong() {
        let later = "0 call 50 0 read\n0 ok 60 7\n1 call 70 0 write 9\n1 ok 80 8\n2 call 55 0 write 5\n2 ok 90 9\n";
        let (key, calls) = judge(&[WRITER, later]).wrong.remove(0);
        let known = calls.iter().map(|call| (call.called, call.ended)).collect::<Vec<_>>();
        assert_eq!((key, known), (0, vec![(10, Some(20)), (30, Some(40)), (50, Some(60)), (55, None)]));
    }

    #[test]
    fn a_refused_call_has_no_effect_and_an_unknown_one_may_have() {
        let adding = |end: &str| format!("5 call 10 1 add 3\n{end}");
        let reading = |value: u64| format!("0 call 30 1 read\n0 ok 40 {value}\n");
        for (end, allowed) in [
            ("5 ok 20 3\n", vec![3]),
            ("5 applied 20\n", vec![3]),
            ("5 refused 20\n", vec![0]),
            ("5 unknown 20\n", vec![0, 3]),
            ("", vec![0, 3]),
            ("5 ok 20 3", vec![0, 3]), // killed while it wrote this line
        ] {
            let right = (0..=6).filter(|value| is_linearizable(&[&adding(end), &reading(*value)])).collect::<Vec<_>>();
            assert_eq!(right, allowed, "{end}");
        }
    }

    #[test]
    fn a_read_without_an_answer_is_ignored() {
        let (calls, histories) = {
            let mut histories = Histories::default();
            histories.read("0 call 1 2 read\n0 unknown 2\n1 call 3 2 read\n1 refused 4\n2 call 5 2 read\n").unwrap();
            (histories.calls(), histories.judge().histories)
        };
        assert_eq!((calls, histories), (3, 0));
    }

    #[test]
    fn a_queue_hands_out_each_value_once() {
        let file = |second: &str| {
            format!("0 call 1 2 push 4\n0 ok 2 1\n1 call 3 2 pop\n1 ok 4 4\n2 call 5 2 pop\n2 ok 6 {second}\n")
        };
        assert!(is_linearizable(&[&file("-")]));
        assert!(!is_linearizable(&[&file("4")]));
    }

    #[test]
    fn a_malformed_history_is_refused_with_its_line() {
        for (text, reason) in [
            ("0 call 1 0 read\n0 ok 2\n", "line 2, \"0 ok 2\": this is not an event"),
            ("0 call 1 0 sing\n", "this is not an event"),
            ("0 call 1 0 add 2\n", "has no such operation"),
            ("0 ok 2 -\n", "no such call"),
            ("0 call 1 0 read\n0 call 2 0 read\n", "another call has this number"),
            ("0 call 1 0 read\n0 ok 2 -\n0 ok 2 -\n", "no such call"),
        ] {
            let refused = Histories::default().read(text).expect_err(text);
            assert!(refused.contains(reason), "{refused}");
        }
    }
}
