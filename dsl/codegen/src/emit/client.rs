//! Generates the typed client, which wraps the runtime's client with one async method per request.

use crate::tokens::ident;
use anabranch_lang::ir::{Protocol, RelId, RelationKind};
use proc_macro2::TokenStream;
use quote::quote;

/// Generates the `Client` struct and its methods.
pub fn client(protocol: &Protocol) -> TokenStream {
    let methods = protocol.relations.iter().enumerate().filter_map(|(i, r)| {
        let RelationKind::Request(request) = &r.kind else { return None };
        let tag = super::descriptor::request_tag(protocol, RelId(i as u32));
        let name = ident(&r.name);
        let docs = &r.docs;
        let doc = format!("`{}` of the protocol.", r.name);
        let args: Vec<_> = r.columns[1..].iter().map(|c| ident(&c.name)).collect();
        let types: Vec<_> = r.columns[1..].iter().map(|c| c.ty.stream()).collect();
        let replies: Vec<_> = request.reply.iter().map(|c| c.ty.stream()).collect();
        let (answer, decode) = match &replies[..] {
            [] => (quote!(()), quote!(())),
            [one] => (quote!(#one), quote!(<#one as __core::data::Data>::decode(__input)?)),
            many => (quote!((#(#many),*)), quote!((#(<#many as __core::data::Data>::decode(__input)?),*))),
        };
        let error = request.error.as_ref().map_or_else(|| quote!(()), |t| t.stream().clone());
        let route = match request.by {
            Some(column) => {
                let by = &args[column - 1];
                quote!(Some(u64::from(__core::data::Data::route(&#by))))
            }
            None => quote!(None),
        };
        Some(quote! {
            #[doc = #doc]
            #(#[doc = #docs])*
            pub async fn #name(&self, #(#args: #types),*)
                -> ::core::result::Result<#answer, ::anabranch::client::CallError<#error>>
            {
                let mut __out = ::std::vec::Vec::new();
                #(__core::data::Data::encode(&#args, &mut __out);)*
                let __answer = self.0.call_raw(#tag, __core::prelude::Bytes::from(__out), #route).await;
                ::anabranch::typed::answer(__answer, |__input| { let _ = &__input; Ok(#decode) })
            }
        })
    });
    // A request with the same name takes precedence. The helper stays available on `client.0`.
    let is_free = |name: &str| {
        !protocol.relations.iter().any(|r| r.name == name && matches!(r.kind, RelationKind::Request(_)))
    };
    let at = is_free("at").then(|| {
        quote! {
            /// A client that shares these connections and sends requests to the given instance, unless a key selects
            /// one.
            pub fn at(&self, __instance: u32) -> Client {
                Client(self.0.clone().at(__instance))
            }
        }
    });
    let with_timeout = is_free("with_timeout").then(|| {
        quote! {
            /// A client that shares these connections and uses the given timeout for its calls.
            pub fn with_timeout(&self, __timeout: ::core::time::Duration) -> Client {
                Client(self.0.clone().with_timeout(__timeout))
            }
        }
    });
    quote! {
        /// A typed client. The outcome of each request is a reply, a refusal, or unknown.
        #[derive(Clone)]
        pub struct Client(pub ::anabranch::client::Client);
        impl Client {
            /// Connects to a deployment of the protocol.
            pub async fn connect(__deployment: &::anabranch::deploy::Deployment)
                -> ::core::result::Result<Client, ::anabranch::client::ConnectError>
            {
                ::anabranch::client::Client::connect(protocol(), __deployment).await.map(Client)
            }
            #at
            #with_timeout
            #(#methods)*
        }
    }
}
