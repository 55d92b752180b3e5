//! The service `z4.v1.Insights`: questions about many queues or tasks at once.

mod failures;
mod forecast;
mod history;
mod overview;
mod search;
mod types;

use z4_port::ApiContext;
use z4_proto::v1::{self, insights_server::Insights};

pub(crate) use overview::concern;

pub(crate) struct InsightsService(pub(crate) ApiContext);

z4_port::methods! {
    impl Insights for InsightsService, in v1 {
        get_overview(GetOverviewRequest) -> GetOverviewResponse = overview::get;
        get_history(GetHistoryRequest) -> GetHistoryResponse = history::get;
        list_types(ListTypesRequest) -> ListTypesResponse = types::list;
        get_type_history(GetTypeHistoryRequest) -> GetTypeHistoryResponse = types::history;
        get_forecast(GetForecastRequest) -> GetForecastResponse = forecast::get;
        list_failures(ListFailuresRequest) -> ListFailuresResponse = failures::list;
        search_tasks(SearchTasksRequest) -> SearchTasksResponse = search::tasks;
    }
}
