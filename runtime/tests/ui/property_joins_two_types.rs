#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, anabranch::Data)]
pub struct Job(u64);

anabranch::protocol! {
    protocol p;
    use crate::Job;
    role a;
    request put(job: Job) -> () at a;
    at a {
        table open(job: Job);
        table done(job: Option<Job>);
        on put(req, job) {
            open(job) <=;
            done(Some(job)) <=;
            reply put(req) <~;
        }
    }
    never both(job) <= open(job) at _, done(job) at _;
    never more() <= if count(x <= open(x) at _) > count(x <= done(x) at _);
}

fn main() {}
