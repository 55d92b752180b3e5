//! Per-item errors for batch requests. Items fail independently, and each error carries the index of its item.

use z4_proto::status::FailureExt as _;
use z4_proto::v1;
use z4_service::refused;
use z4_tasks::outcome::CommandRefusal;
use z4_types::Failure;

/// Holds the validation errors of a batch until the shard has answered for the valid items.
#[derive(Debug)]
pub(crate) struct BatchErrors {
    /// For each valid item, its index in the original request.
    pub(crate) positions: Vec<usize>,
    errors: Vec<v1::ItemError>,
}

impl BatchErrors {
    pub(crate) fn with_capacity(items: usize) -> Self {
        Self { positions: Vec::with_capacity(items), errors: Vec::new() }
    }

    /// Records a validation error for the item at `position`.
    pub(crate) fn add(&mut self, position: usize, failure: &Failure) {
        self.errors.push(failure.to_item(position));
    }

    /// Separates the valid items of a batch from the others.
    pub(crate) fn out<T>(items: impl IntoIterator<Item = Result<T, Failure>>) -> (Vec<T>, Self) {
        let items = items.into_iter();
        let count = items.size_hint().0;
        let (mut valid, mut errors) = (Vec::with_capacity(count), Self::with_capacity(count));
        for (at, item) in items.enumerate() {
            match item {
                Ok(item) => {
                    valid.push(item);
                    errors.positions.push(at);
                }
                Err(failure) => errors.add(at, &failure),
            }
        }
        (valid, errors)
    }

    /// Merges the validation errors with the refusals in `answers`, in request order.
    pub(crate) fn with_refusals<T>(mut self, answers: &[Result<T, CommandRefusal>]) -> Vec<v1::ItemError> {
        let error = |(answer, at): (&Result<T, CommandRefusal>, usize)| {
            Some(refused(answer.as_ref().err()?).to_item(at))
        };
        self.errors.extend(answers.iter().zip(self.positions).filter_map(error));
        self.errors.sort_by_key(|error| error.index);
        self.errors
    }
}
