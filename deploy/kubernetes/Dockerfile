# The image of an archive with its own Java, made by `make package JRE=1`:
#   docker build --file deploy/kubernetes/Dockerfile --tag jobserver:0.2.0 FOLDER_OF_THE_ARCHIVE
FROM python:3.11-slim
ADD jobserver-*-py3.11-x86_64.tar.gz /opt/
# The first run makes the Python environment, which the user may not write later
RUN ln -s /opt/jobserver-* /opt/jobserver \
    && /opt/jobserver/bin/jobserver --help >/dev/null \
    && useradd --uid 1000 --create-home jobserver \
    && install --directory --owner jobserver /var/lib/jobserver
ENV PATH=/opt/jobserver/bin:$PATH
USER 1000
WORKDIR /var/lib/jobserver
CMD ["jobserver-task"]
