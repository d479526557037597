//! Generates the code that reads rows: loops over an index, filters and variable bindings.

use super::context::Cx;
use crate::analysis::aggregate::group_columns;
use crate::analysis::containers::{Kind, Physical};
use crate::analysis::shared::{holds_shared, shared_var};
use crate::analysis::storage::{AccessPath, Shape};
use crate::tokens::{annotated_type, chain_field, distinct, event_field, field, field_ref, slot, tuple};
use anabranch_lang::plan::{Access, Class, Col, IndexIx, PExpr, RelIx, Variable, Version, ViewKind};
use proc_macro2::{Ident, TokenStream};
use quote::{format_ident, quote};

/// The rows that may match an access: the loop over them, and an expression for each column.
pub(crate) struct Candidates {
    kind: Loop,
    /// A reference to each column.
    pub columns: Vec<TokenStream>,
    /// Columns that the loop already guarantees to have the requested values.
    covered: Vec<usize>,
}

enum Loop {
    /// `for pattern in rows { prelude .. }`.
    For { pattern: TokenStream, rows: TokenStream, prelude: TokenStream },
    /// `if let Some(pattern) = row`.
    IfLet { prelude: TokenStream, pattern: TokenStream, row: TokenStream },
    /// `for item in rows`, after a prelude whose locals the body may use.
    Around { prelude: TokenStream, item: TokenStream, rows: TokenStream },
    /// `if condition`.
    If { prelude: TokenStream, condition: TokenStream },
    /// `loop { next .. }`, where `next` binds the row or leaves the loop.
    Until { prelude: TokenStream, next: TokenStream },
}

impl Candidates {
    /// The rows that the statements `next` bind, one each time, until they `break`.
    pub fn until(
        prelude: TokenStream,
        next: TokenStream,
        columns: Vec<TokenStream>,
        covered: Vec<usize>,
    ) -> Self {
        Candidates { kind: Loop::Until { prelude, next }, columns, covered }
    }
    /// Wraps `inner` in the loop.
    pub fn open(&self, inner: TokenStream) -> TokenStream {
        match &self.kind {
            Loop::For { pattern, rows, prelude } => quote!(for #pattern in #rows { #prelude #inner }),
            Loop::IfLet { prelude, pattern, row } => {
                quote!({ #prelude if let ::core::option::Option::Some(#pattern) = #row { #inner } })
            }
            Loop::Around { prelude, item, rows } => quote!({ #prelude for #item in #rows { #inner } }),
            Loop::If { prelude, condition } => quote!({ #prelude if #condition { #inner } }),
            Loop::Until { prelude, next } => quote!({ #prelude loop { #next #inner } }),
        }
    }
    /// Wraps `inner` in comparisons for the `known` columns that the loop does not cover.
    pub fn filtered(&self, known: &[(usize, TokenStream)], inner: TokenStream) -> TokenStream {
        known.iter().filter(|(c, _)| !self.covered.contains(c)).fold(inner, |inner, (c, value)| {
            let column = &self.columns[*c];
            quote!(if *(#column) == *(#value) { #inner })
        })
    }
}

impl Cx<'_> {
    /// The candidate rows of a relation, given values for the `known` columns.
    pub fn candidates(
        &self,
        rel: RelIx,
        version: Version,
        index: IndexIx,
        known: &[(usize, TokenStream)],
    ) -> Candidates {
        let stored = self.store(rel);
        let relation = self.rel(rel);
        let arity = relation.columns.len();
        let fields = |name: &Ident| (0..arity).map(|i| field_ref(name, i)).collect::<Vec<_>>();
        match (&stored.shape, version) {
            (Shape::Instances(role), _) => {
                let roles = format_ident!("__roles_{role}");
                let a = self.fresh("a");
                match known.first() {
                    Some((_, value)) => Candidates {
                        kind: Loop::If {
                            prelude: quote!(let #a = *(#value);),
                            condition: quote!(self.#roles.contains(#a)),
                        },
                        columns: vec![quote!(&#a)],
                        covered: vec![0],
                    },
                    None => Candidates {
                        kind: Loop::For {
                            pattern: quote!(#a),
                            rows: quote!(self.#roles.iter()),
                            prelude: quote!(),
                        },
                        columns: vec![quote!(&#a)],
                        covered: vec![],
                    },
                }
            }
            (Shape::Event { set }, _) => {
                let (events, t) = (event_field(rel), self.fresh("t"));
                let columns = &relation.indexes.get(index.index()).map_or(&[][..], |i| &i.columns);
                let slice = if *set { quote!(self.#events.as_slice()) } else { quote!(self.#events) };
                if columns.is_empty() {
                    return Candidates {
                        kind: Loop::For {
                            pattern: quote!(#t),
                            rows: quote!(#slice.iter()),
                            prelude: quote!(),
                        },
                        columns: fields(&t),
                        covered: vec![],
                    };
                }
                self.chains.borrow_mut().insert((rel, index));
                let chain = chain_field(rel, index);
                let (key, i) = (key_of(known, columns), self.fresh("i"));
                Candidates {
                    kind: Loop::For {
                        pattern: quote!(#i),
                        rows: quote!(self.#chain.group(&#key)),
                        prelude: quote!(let #t = &#slice[#i];),
                    },
                    columns: fields(&t),
                    covered: columns.to_vec(),
                }
            }
            (Shape::State { .. }, Version::New) => {
                let (news, t) = (field("n", rel), self.fresh("t"));
                Candidates {
                    kind: Loop::For {
                        pattern: quote!(#t),
                        rows: quote!(self.#news.appeared()),
                        prelude: quote!(),
                    },
                    columns: fields(&t),
                    covered: vec![],
                }
            }
            (Shape::State { .. }, Version::Old) => self.old_rows(rel, index, known),
            (Shape::State { .. }, Version::Now | Version::Work) => {
                self.rows_by_path(rel, stored.access_path(relation, index), known, version == Version::Work)
            }
        }
    }

    /// The candidate rows of a state relation, read through the access path `path`.
    pub(crate) fn rows_by_path(
        &self,
        rel: RelIx,
        path: AccessPath<'_>,
        known: &[(usize, TokenStream)],
        work: bool,
    ) -> Candidates {
        let relation = self.rel(rel);
        let arity = relation.columns.len();
        let (k, s, t) = (self.fresh("k"), self.fresh("s"), self.fresh("t"));
        let place = |p: &Physical, prefix: &Ident, rest: &Ident| -> Vec<TokenStream> {
            let own = |c: usize| match p.prefix.iter().position(|&x| x == c) {
                Some(i) => Some(field_ref(prefix, i)),
                None => p.rest.contains(&c).then(|| p.in_rest(rest, c)),
            };
            let payload = |c: usize| {
                let Some(AccessPath::Scan(first)) = self.store(rel).scan() else {
                    unreachable!("only a secondary index lacks columns")
                };
                let key = first.prefix.iter().filter_map(|&c| Some((c, own(c)?))).collect::<Vec<_>>();
                let (storage, key) = (first.read(), key_of(&key, &first.prefix));
                let at = syn::Index::from(first.rest.iter().position(|&x| x == c).expect("every column"));
                quote!(&#storage.get(&#key).expect("an index has only rows of its table").#at)
            };
            (0..arity).map(|c| own(c).unwrap_or_else(|| payload(c))).collect()
        };
        let name = |p: &Physical| match work {
            true => {
                let work = format_ident!("{}", p.field.to_string().replacen("__t", "__w", 1));
                quote!(self.#work)
            }
            false => p.read(),
        };
        let group_place = |group: &Ident, results: &Ident| -> Vec<TokenStream> {
            let Class::View { kind: ViewKind::Aggregate(spec), .. } = &relation.class else {
                unreachable!("only aggregated views have groups")
            };
            let plain = spec.plain.as_ref().expect("groups are rows only if the head is plain");
            let len = spec.group.len();
            plain
                .iter()
                .map(|&s| if s < len { field_ref(group, s) } else { field_ref(results, s - len) })
                .collect()
        };
        match path {
            AccessPath::Index(p) => {
                let (key, storage) = (key_of(known, &p.prefix), name(p));
                self.lazy_reads.borrow_mut().extend(p.is_lazy.then(|| p.field.clone()));
                let prelude = quote!(let #k = #key;);
                let columns = place(p, &k, &s);
                let covered = p.prefix.clone();
                let kind = match p.kind {
                    Kind::Set => Loop::If { prelude, condition: quote!(#storage.contains(&#k)) },
                    Kind::Map | Kind::One => {
                        let copy = if self.direct.get() { quote!(.cloned()) } else { quote!() };
                        Loop::IfLet { prelude, pattern: quote!(#s), row: quote!(#storage.get(&#k) #copy) }
                    }
                    // All columns are known, so one lookup replaces the loop.
                    Kind::Multi | Kind::Ranges if p.rest.iter().all(|c| known.iter().any(|x| x.0 == *c)) => {
                        let rest = p.rest_of(|c| known_column(known, c).clone());
                        return Candidates {
                            kind: Loop::If {
                                prelude: quote!(#prelude let #s = #rest;),
                                condition: quote!(#storage.contains(&#k, &#s)),
                            },
                            columns,
                            covered: p.prefix.iter().chain(&p.rest).copied().collect(),
                        };
                    }
                    Kind::Multi | Kind::Ranges => {
                        Loop::Around { prelude, item: quote!(#s), rows: quote!(#storage.group(&#k)) }
                    }
                };
                Candidates { kind, columns, covered }
            }
            AccessPath::Under(p, length) => {
                let (head, tail) = p.prefix.split_at(length);
                let (key, storage) = (key_of(known, head), name(p));
                let column = |c: usize| {
                    let within = |(columns, name): (&[usize], &Ident)| {
                        Some(field_ref(name, columns.iter().position(|&x| x == c)?))
                    };
                    [(head, &k), (tail, &t), (&p.rest, &s)]
                        .into_iter()
                        .find_map(within)
                        .expect("every column")
                };
                Candidates {
                    kind: Loop::Around {
                        prelude: quote!(let #k = #key;),
                        item: quote!((#t, #s)),
                        rows: quote!(#storage.under(&#k)),
                    },
                    columns: (0..arity).map(column).collect(),
                    covered: head.to_vec(),
                }
            }
            AccessPath::Scan(p) => {
                let storage = name(p);
                Candidates {
                    columns: place(p, &k, &s),
                    kind: Loop::For {
                        pattern: quote!((#k, #s)),
                        rows: match &p.place {
                            Some(place) if place.split => {
                                let key = self.columns_ty(rel, &p.prefix);
                                quote!(#storage.iter::<#key>())
                            }
                            _ => quote!(#storage.iter()),
                        },
                        prelude: quote!(let _ = (&#k, &#s);),
                    },
                    covered: vec![],
                }
            }
            AccessPath::Computed => {
                let all: Vec<usize> = (0..arity).collect();
                let key = key_of(known, &all);
                let condition = self.computed(rel, &k);
                Candidates {
                    kind: Loop::If { prelude: quote!(let #k = #key;), condition },
                    columns: (0..arity).map(|i| field_ref(&k, i)).collect(),
                    covered: all,
                }
            }
            AccessPath::CountedRow => {
                let (counts, all) = (field("c", rel), (0..arity).collect::<Vec<_>>());
                let key = key_of(known, &all);
                Candidates {
                    kind: Loop::If {
                        prelude: quote!(let #k = #key;),
                        condition: quote!(self.#counts.contains(&#k)),
                    },
                    columns: (0..arity).map(|i| field_ref(&k, i)).collect(),
                    covered: all,
                }
            }
            AccessPath::CountedScan => {
                let counts = field("c", rel);
                Candidates {
                    kind: Loop::For {
                        pattern: quote!(#t),
                        rows: quote!(self.#counts.iter()),
                        prelude: quote!(),
                    },
                    columns: (0..arity).map(|i| field_ref(&t, i)).collect(),
                    covered: vec![],
                }
            }
            AccessPath::Group => {
                let groups = field("g", rel);
                let Class::View { kind: ViewKind::Aggregate(spec), .. } = &relation.class else {
                    unreachable!("only aggregated views have groups")
                };
                let plain = spec.plain.as_ref().expect("plain");
                // The columns of the group variables, in the order of the group.
                let columns: Vec<usize> = (0..spec.group.len())
                    .map(|g| plain.iter().position(|&s| s == g).expect("each stands in a column"))
                    .collect();
                let key = key_of(known, &columns);
                Candidates {
                    kind: Loop::IfLet {
                        prelude: quote!(let #k = #key;),
                        pattern: quote!(#s),
                        row: quote!(self.#groups.get(&#k)),
                    },
                    columns: group_place(&k, &s),
                    covered: group_columns(relation).expect("plain"),
                }
            }
            AccessPath::GroupScan => {
                let groups = field("g", rel);
                Candidates {
                    kind: Loop::For {
                        pattern: quote!((#k, #s)),
                        rows: quote!(self.#groups.iter()),
                        prelude: quote!(let _ = (&#k, &#s);),
                    },
                    columns: group_place(&k, &s),
                    covered: vec![],
                }
            }
        }
    }

    /// The rows as of *before*: the current rows, minus those added since, plus those removed since.
    fn old_rows(&self, rel: RelIx, index: IndexIx, known: &[(usize, TokenStream)]) -> Candidates {
        let net = field("o", rel);
        let (olds, t) = (self.fresh("olds"), self.fresh("t"));
        let row_ty = self.row_ty(rel);
        let now = self.candidates(rel, Version::Now, index, known);
        let row = tuple(now.columns.iter().map(|c| quote!(::core::clone::Clone::clone(#c))));
        let keep =
            quote!({ let __row: #row_ty = #row; if self.#net.sign(&__row) <= 0 { #olds.push(__row); } });
        let first = now.open(now.filtered(known, keep));
        let declare =
            quote!(let mut #olds: __core::tables::Few<#row_ty> = ::core::default::Default::default(););
        let disappeared = self.push_disappeared(rel, &olds, known, &now.covered);
        let fill = quote!(#first #disappeared);
        let prelude = if known.is_empty() {
            // The old rows are the same for every row of the pipeline, so collect them on first use.
            let filled = self.fresh("filled");
            self.hoisted.borrow_mut().extend(quote!(#declare let mut #filled = false;));
            quote!(if !::core::mem::replace(&mut #filled, true) { #fill })
        } else {
            quote!(#declare #fill)
        };
        Candidates {
            kind: Loop::Around { prelude, item: quote!(#t), rows: quote!(#olds.iter()) },
            columns: (0..self.rel(rel).columns.len()).map(|i| field_ref(&t, i)).collect(),
            covered: known.iter().map(|k| k.0).collect(),
        }
    }

    /// Generates code that adds to `list` the rows with the `known` values that were removed since *before*. They are
    /// found by the columns `hashed`.
    pub(crate) fn push_disappeared(
        &self,
        rel: RelIx,
        list: &Ident,
        known: &[(usize, TokenStream)],
        hashed: &[usize],
    ) -> TokenStream {
        let (net, row_ty, row) = (field("o", rel), self.row_ty(rel), format_ident!("__gone"));
        let gone: Vec<_> = (0..self.rel(rel).columns.len()).map(|c| (c, field_ref(&row, c))).collect();
        let push =
            known.iter().fold(quote!(#list.push(::core::clone::Clone::clone(#row));), |inner, (c, value)| {
                let column = &gone[*c].1;
                quote!(if *(#column) == *(#value) { #inner })
            });
        let disappeared = match hashed {
            [] => quote!(disappeared()),
            columns => {
                let (key, of_row) = (key_of(known, columns), key_of(&gone, columns));
                quote!(disappeared_with(&[#(#columns),*], || #key, |#row: &#row_ty| #of_row))
            }
        };
        quote!(for #row in self.#net.#disappeared { #push })
    }

    /// Wraps `inner` in an access. `start` is the row that the pipeline started from.
    pub fn access(
        &self,
        vars: &[Variable],
        access: &Access,
        start: &[TokenStream],
        inner: TokenStream,
    ) -> TokenStream {
        let mut prelude = quote!();
        let known: Vec<(usize, TokenStream)> = access
            .cols
            .iter()
            .enumerate()
            .filter_map(|(c, col)| match col {
                Col::Check(e) => {
                    let (before, value) = self.reference(vars, e, self.shared_column(access.rel, c));
                    prelude.extend(before);
                    Some((c, value))
                }
                _ => None,
            })
            .collect();
        let rows = match &access.range {
            Some(range) => self.range_rows(vars, access, range, &known),
            None => self.candidates(access.rel, access.version, access.index, &known),
        };
        let mut inner = inner;
        if access.exclude_start {
            let same = start.iter().zip(&rows.columns).map(|(a, b)| quote!(*(#a) == *(#b)));
            inner = quote!(if !(true #(&& #same)*) { #inner });
        }
        let others: Vec<(usize, &Col)> =
            access.cols.iter().enumerate().filter(|(_, c)| !matches!(c, Col::Check(_))).collect();
        let bound = self.bind(vars, &others, &rows.columns, &|c| self.is_shared(access.rel, c), inner);
        let looped = rows.open(rows.filtered(&known, bound));
        quote!({ #prelude #looped })
    }

    /// Generates an expression that is true if the access has a match.
    pub fn exists(&self, vars: &[Variable], access: &Access, start: &[TokenStream]) -> TokenStream {
        let label = self.label();
        // Nothing is inserted while the row is borrowed, so it need not be copied.
        let direct = self.direct.replace(false);
        let looped = self.access(vars, access, start, quote!(break #label true;));
        self.direct.set(direct);
        quote!(#label: { #looped false })
    }

    /// Wraps `inner` in code that binds and compares columns, from left to right. `is_shared` says which of them are
    /// shared.
    pub fn bind(
        &self,
        vars: &[Variable],
        cols: &[(usize, &Col)],
        columns: &[TokenStream],
        is_shared: &dyn Fn(usize) -> bool,
        inner: TokenStream,
    ) -> TokenStream {
        cols.iter().rev().fold(inner, |inner, &(c, col)| {
            let value = &columns[c];
            let is_for_user = match col {
                Col::Bind(s) => !holds_shared(vars, *s),
                other => matches!(other, Col::Match(..)),
            };
            if is_shared(c) && is_for_user {
                let view = self.fresh("view");
                let bound = self.bind(vars, &[(0, col)], &[quote!(&*#view)], &|_| false, inner);
                return quote!(let #view = __Stored::view(#value); #bound);
            }
            match col {
                Col::Skip => inner,
                Col::Bind(s) => {
                    let name = slot(*s);
                    quote!(let #name = #value; #inner)
                }
                Col::Check(e) => {
                    let shared = if let PExpr::Var(s) = e { shared_var(vars, *s) } else { None };
                    let (before, with) = self.reference(vars, e, shared);
                    let equal = equal(quote!(*(#value)), quote!(*(#with)), shared.is_some());
                    quote!({ #before if #equal { #inner } })
                }
                Col::Same(s) => {
                    let name = slot(*s);
                    let equal = equal(quote!(*(#value)), quote!(*#name), holds_shared(vars, *s));
                    quote!(if #equal { #inner })
                }
                Col::Match(pattern, slots) => {
                    let (tokens, names) = distinct(pattern);
                    // Confine the pattern's names to its arm, or they could shadow a function later.
                    let parts: Vec<Ident> = names.iter().map(|_| self.fresh("p")).collect();
                    let binds = parts.iter().zip(slots).filter(|(_, s)| s.1).map(|(part, (s, _))| {
                        let (local, ty) = (slot(*s), annotated_type(vars, *s).map(|ty| quote!(: &#ty)));
                        quote!(let #local #ty = #part;)
                    });
                    let same = parts.iter().zip(slots).filter(|(_, s)| !s.1).map(|(part, (s, _))| {
                        let local = slot(*s);
                        let equal = equal(quote!(*#part), quote!(*#local), holds_shared(vars, *s));
                        quote!(&& #equal)
                    });
                    let (some, none) = (quote!(::core::option::Option::Some), quote!(::core::option::Option::None));
                    quote! {
                        if let #some((#(#parts,)*)) = (if let #tokens = #value { #some((#(#names,)*)) } else { #none }) {
                            #(#binds)*
                            if true #(#same)* { #inner }
                        }
                    }
                }
            }
        })
    }
}

/// Compares two values. A shared one can be compared with the user's form of it only as the left operand.
fn equal(value: TokenStream, other: TokenStream, is_other_shared: bool) -> TokenStream {
    if is_other_shared { quote!(#other == #value) } else { quote!(#value == #other) }
}

/// Builds a key tuple from the known columns.
pub(super) fn key_of(known: &[(usize, TokenStream)], columns: &[usize]) -> TokenStream {
    tuple(columns.iter().map(|c| {
        let value = known_column(known, *c);
        quote!(::core::clone::Clone::clone(#value))
    }))
}

fn known_column(known: &[(usize, TokenStream)], column: usize) -> &TokenStream {
    &known.iter().find(|k| k.0 == column).expect("every column of a prefix is known").1
}
