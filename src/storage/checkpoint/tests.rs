//! Tests of the totals of a checkpoint.

use super::*;

#[test]
fn row_totals_are_commutative_and_reversible() {
    let (mut a, mut b) = (RowTotals::default(), RowTotals::default());
    a.add(b"k1", b"v1");
    a.add(b"k2", b"v2");
    b.add(b"k2", b"v2");
    b.add(b"k1", b"v1");
    assert_eq!(a, b);
    a.subtract(b"k2", b"v2");
    b.subtract(b"k1", b"v1");
    assert_ne!(a.digest, b.digest);
    b.subtract(b"k2", b"v2");
    assert_eq!(b, RowTotals::default());
}
