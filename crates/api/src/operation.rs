//! The parts of an operation's declaration, and the macro that expands it. The declarations
//! themselves are in [`crate::operations`].

mod gathered;
mod input;
mod paging;
mod promise;
mod reply;
mod route;

pub use gathered::Gathered;
pub use input::{Call, Force, Input, Query, Since};
pub(crate) use input::{encode_query, query};
pub use paging::{PageKey, Pages};
pub use promise::{Dependency, Promise};
pub use reply::{Empty, Json, List, Null, Reply, Text};
pub use route::{Method, Needs, Route};

use crate::{
    Service,
    types::{ApiResult, ErrorBody, ErrorCode, Reason},
};
use axum::response::Response;
use std::pin::Pin;

/// A type in the OpenAPI document. Only the test that writes the document derives the schemas.
#[cfg(test)]
pub use utoipa::ToSchema as Documented;
/// A type in the OpenAPI document. Only the test that writes the document derives the schemas.
#[cfg(not(test))]
pub trait Documented {}
#[cfg(not(test))]
impl<T> Documented for T {}

/// An [`ApiResult`] that a `dyn` [`Service`] is computing.
pub type ServiceFuture<'a, T> = Pin<Box<dyn Future<Output = ApiResult<T>> + Send + 'a>>;

/// What an operation with this reply returns.
pub type Value<R> = <R as Reply>::Value;

/// A declared operation with its types erased, so that one copy of the router serves them all.
#[derive(Debug)]
pub struct Operation {
    /// The OpenAPI operation id.
    pub id: &'static str,
    /// The method, the path and the access rules.
    pub route: Route,
    /// The deadline and the dependencies.
    pub promise: Promise,
    #[cfg(test)]
    pub(crate) documentation: crate::document::Documentation,
    pub(crate) invoke: for<'a> fn(&'a dyn Service, &'a Call<'a>) -> ServiceFuture<'a, Response>,
}

/// The default of every service method, so that test doubles implement only what they need.
pub(crate) fn not_implemented<T>(name: &str) -> ApiResult<T> {
    let message = format!("this server does not implement the operation {name}");
    Err(ErrorBody::new(ErrorCode::NotFound, message, "").because(Reason::NoPath))
}

/// Expands a group of declarations into a service trait, client methods and an `OPERATIONS` table.
/// [`crate::operations`] describes the syntax.
macro_rules! operations {
    (
        $(#[doc = $about:literal])+
        trait $Api:ident, tag $tag:literal;
        $(
            $(#[doc = $doc:literal])+
            fn $name:ident(
                $(path $segment:ident $(,)?)*
                $(context $context:ident: $Context:ident $(,)?)*
                $(query $query:ident: $Query:ident $(,)?)?
                $(body $body:ident: $Body:ident)?
            ) -> $Reply:ty = $route:expr,
            within $deadline_s:literal s, depends on [$($dependency:ident),*];
        )+
    ) => {
        $(#[doc = $about])+
        #[allow(unused_variables, reason = "the default methods ignore their arguments")]
        pub trait $Api {$(
            $(#[doc = $doc])+
            fn $name(
                &self,
                $($segment: String,)*
                $($context: $Context,)*
                $($query: <$Query as $crate::operation::Query>::Value,)?
                $($body: $Body,)?
            ) -> impl Future<Output = $crate::types::ApiResult<$crate::operation::Value<$Reply>>> + Send {
                async { $crate::operation::not_implemented(stringify!($name)) }
            }
        )+}

        /// The same operations with boxed futures, which a `dyn` [`Service`](crate::Service) needs.
        pub(crate) trait Boxed {$(
            fn $name(
                &self,
                $($segment: String,)*
                $($context: $Context,)*
                $($query: <$Query as $crate::operation::Query>::Value,)?
                $($body: $Body,)?
            ) -> $crate::ServiceFuture<'_, $crate::operation::Value<$Reply>>;
        )+}

        impl<T: $Api> Boxed for T {$(
            fn $name(
                &self,
                $($segment: String,)*
                $($context: $Context,)*
                $($query: <$Query as $crate::operation::Query>::Value,)?
                $($body: $Body,)?
            ) -> $crate::ServiceFuture<'_, $crate::operation::Value<$Reply>> {
                Box::pin($Api::$name(self, $($segment,)* $($context,)* $($query,)? $($body,)?))
            }
        )+}

        impl $crate::client::Client {$(
            $(#[doc = $doc])+
            pub async fn $name(
                &self,
                $($segment: &str,)*
                $($query: <$Query as $crate::operation::Query>::Value,)?
                $($body: &$Body,)?
            ) -> Result<$crate::operation::Value<$Reply>, $crate::client::ClientError> {
                let request = $crate::client::Request::new($route)
                    $(.segment(stringify!($segment), $segment))*
                    $(.conditional(<$Context as $crate::operation::Input>::IS_PRECONDITION))*
                    $(.query(<$Query as $crate::operation::Query>::encode($query)))?
                    $(.body(serde_json::to_vec($body)))?;
                // Decode in a plain function, which is compiled once. The body of an async function
                // is compiled in every calling crate.
                #[inline(never)]
                fn decode(
                    response: &hyper::Response<hyper::body::Bytes>,
                ) -> serde_json::Result<$crate::operation::Value<$Reply>> {
                    let value = <$Reply as $crate::operation::Reply>::decode(response.body());
                    let headers = response.headers();
                    value.map(|it| <$Reply as $crate::operation::Reply>::with_headers(it, headers))
                }
                let response = self.send(request).await?;
                decode(&response).map_err(|error| self.no_answer(error.to_string()))
            }
        )+}

        pub(super) static OPERATIONS: &[$crate::operation::Operation] = &[$(
            $crate::operation::Operation {
                id: $route.id_or(stringify!($name)),
                route: $route,
                promise: $crate::operation::Promise::new(
                    $route,
                    $deadline_s,
                    &[$($crate::operation::Dependency::$dependency),*],
                ),
                #[cfg(test)]
                documentation: $crate::document::Documentation {
                    tag: $tag,
                    summary: concat!($($doc),+),
                    describe: |description| {
                        $(description.path_parameter(stringify!($segment));)*
                        $(<$Context as $crate::operation::Input>::describe(description);)*
                        $(<$Query as $crate::operation::Query>::describe(description);)?
                        $(description.request::<$Body>();)?
                        <$Reply as $crate::operation::Reply>::describe(description);
                    },
                },
                invoke: |service, call| Box::pin(async move {
                    let value = service.$name(
                        $(call.segment(stringify!($segment))?,)*
                        $(<$Context as $crate::operation::Input>::decode(call)?,)*
                        $(<$Query as $crate::operation::Query>::decode(call)?,)?
                        $(call.body::<$Body>()?,)?
                    );
                    <$Reply as $crate::operation::Reply>::encode(value.await?, call)
                }),
            },
        )+];
    };
}
pub(crate) use operations;
