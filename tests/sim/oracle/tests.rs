//! Tests that the oracles accept correct responses and describe wrong ones.

use super::{Counter, List, Pair, Register, Write};

fn put(value: &str) -> Write {
    Write { value: Some(value.to_owned()), follows: None }
}

/// Returns a register with `a` at 3 and `b` at 7.
fn register() -> Register {
    let mut register = Register::default();
    for (value, index) in [("a", 3), ("b", 7)] {
        register.begin(&put(value));
        register.done(&put(value), index, 0).unwrap();
    }
    register
}

#[test]
fn register_accepts_correct_reads() {
    let mut register = register();
    register.read(Some(("b", 7)), 7, 7).unwrap();
    register.read(Some(("b", 7)), 9, 7).unwrap();
    // An older state, in a read that is not linearizable.
    register.check(Some(("a", 3)), 6).unwrap();
    let gone = Write { value: None, follows: None };
    register.begin(&gone);
    register.done(&gone, 12, 9).unwrap();
    register.read(None, 12, 12).unwrap();
    assert_eq!(register.floor(), 12);
    // A write at 13, then a deletion at 14 without a response: a read returns nothing before either
    // is known.
    register.begin(&put("brief"));
    register.begin(&gone);
    register.read(None, 14, 12).unwrap();
    register.done(&put("brief"), 13, 12).unwrap();
}

#[test]
fn register_rejects_a_stale_read() {
    let wrong = register().read(Some(("a", 3)), 6, 7).unwrap_err();
    assert!(wrong.contains("7 was complete before"), "{wrong}");
    let wrong = register().read(Some(("a", 3)), 8, 7).unwrap_err();
    assert!(wrong.contains("missed 7"), "{wrong}");
    let wrong = register().read(None, 8, 7).unwrap_err();
    assert!(wrong.contains("showed nothing"), "{wrong}");
}

#[test]
fn register_rejects_a_write_that_a_read_missed() {
    let mut register = register();
    register.begin(&put("late"));
    register.read(Some(("b", 7)), 9, 7).unwrap();
    let wrong = register.done(&put("late"), 8, 7).unwrap_err();
    assert!(wrong.contains("did not show the write at 8"), "{wrong}");
}

#[test]
fn register_rejects_past_and_refused_writes() {
    let mut register = register();
    register.begin(&put("c"));
    assert!(register.done(&put("c"), 5, 7).unwrap_err().contains("has index 5"));
    register.begin(&put("d"));
    register.not_done(&put("d")).unwrap();
    assert!(register.read(Some(("d", 9)), 9, 7).unwrap_err().contains("was refused"));
    assert!(register.read(Some(("made up", 9)), 9, 7).unwrap_err().contains("never written"));
}

#[test]
fn register_rejects_false_conditions_and_repeats() {
    let mut register = register();
    let on_a = Write { value: Some("c".to_owned()), follows: Some(3) };
    register.begin(&on_a);
    assert!(register.done(&on_a, 9, 7).unwrap_err().contains("but 7 is"));
    register.begin(&put("d"));
    register.check(Some(("d", 10)), 10).unwrap();
    let wrong = register.done(&put("d"), 11, 10).unwrap_err();
    assert!(wrong.contains("applied at 10 and at 11"), "{wrong}");
}

#[test]
fn list_has_one_order_without_repeats_or_losses() {
    let mut list = List::default();
    for token in ["x", "y", "z"] {
        list.begin(token);
    }
    list.done("x", "x,").unwrap();
    let floor = list.floor();
    list.read("x,y,", &floor).unwrap();
    assert!(list.read("y,x,", &floor).unwrap_err().contains("not one order"));
    assert!(list.read("x,y,y,", &floor).unwrap_err().contains("twice"));
    assert!(list.read("x,w,", &floor).unwrap_err().contains("never appended"));
    let floor = list.floor();
    assert!(list.read("x,", &floor).unwrap_err().contains("1 tokens were shown after 2"));
    assert!(list.done("z", "x,y,").unwrap_err().contains("was answered by"));
}

#[test]
fn counter_is_bounded_and_exact_at_the_end() {
    let mut counter = Counter::default();
    counter.begin(3);
    counter.begin(2);
    counter.done(3, 3).unwrap();
    assert!(counter.read(2, counter.floor()).unwrap_err().contains("after 3"));
    assert!(counter.read(6, 3).unwrap_err().contains("applied twice"));
    counter.at_end(3).unwrap();
    counter.done(2, 5).unwrap();
    assert!(counter.at_end(3).unwrap_err().contains("5 was added"));
}

#[test]
fn pair_rejects_partial_and_stale_transactions() {
    let mut pair = Pair::default();
    for (value, index) in [("a", 3), ("b", 7)] {
        pair.begin(value);
        pair.done(value, index, 0).unwrap();
    }
    let both = |value, index| [Some((value, index)); 2];
    pair.read(both("b", 7), 8, 7).unwrap();
    let halves = [Some(("a", 3)), Some(("b", 7))];
    assert!(pair.read(halves, 8, 7).unwrap_err().contains("halves"));
    assert!(pair.read(both("a", 3), 8, 7).unwrap_err().contains("missed 7"));
    assert!(pair.read(both("b", 7), 6, 7).unwrap_err().contains("complete before"));
    assert!(pair.read([None, None], 9, 7).unwrap_err().contains("missed"));
}
