mod boundary;
mod deadlines;
