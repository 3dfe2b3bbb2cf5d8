//! Tests of `#[boxed]`, whose own package cannot use it.

use std::sync::Arc;

use crate::boxed;

#[boxed]
trait Joiner: Sync {
    fn separator(&self) -> &str;

    async fn join(&self, first: &str, second: Option<&str>, mut text: String) -> Option<String> {
        text.push_str(first);
        text.push_str(self.separator());
        text.push_str(second?);
        Some(text)
    }
}

struct Comma;

#[boxed]
impl Joiner for Comma {
    fn separator(&self) -> &str {
        ","
    }
}

#[tokio::test]
async fn method_of_a_trait_object_borrows_all_its_arguments() {
    let joiner: &dyn Joiner = &Comma;
    let first = String::from("a");
    assert_eq!(joiner.join(&first, Some("b"), ">".to_owned()).await.unwrap(), ">a,b");
    assert_eq!(joiner.join(&first, None, String::new()).await, None);
}

#[tokio::test]
async fn future_owns_an_argument_that_its_body_does_not_use() {
    #[boxed]
    async fn hold(_guard: Arc<()>) {}

    let guard = Arc::new(());
    let future = hold(Arc::clone(&guard));
    assert_eq!(Arc::strong_count(&guard), 2);
    future.await;
    assert_eq!(Arc::strong_count(&guard), 1);
}
